# The step "layout".

# Rules of awk that skip what is only for tests. It ends at a line with the indentation of its attribute.
SKIP_TESTS='
    in_test {if ($0 ~ "^" indent "([}]|[^ #].*[;,]$)") in_test = 0; next}
    /^ *#\[cfg\((all\()?test/ {indent = $0; sub(/#.*/, "", indent); in_test = 1; next}
'

# The circles of imports between the top-level modules of the server, without its tests: a line for each import.
circles() {
    find crates/server/src -name '*.rs' ! -name '*tests.rs' ! -path '*/src/lib.rs' ! -path '*/src/main.rs' |
        xargs awk '
            FNR == 1 {module = FILENAME; sub(/.*\/src\//, "", module); sub(/[\/.].*/, "", module); in_test = 0}
            '"$SKIP_TESTS"'
            {sub(/\/\/.*/, "")}
            /crate::[{]/ {print FILENAME ":" FNR ": name one module in each import"}
            {
                while (match($0, /crate::[a-z_]+/)) {
                    imported = substr($0, RSTART + 7, RLENGTH - 7)
                    $0 = substr($0, RSTART + RLENGTH)
                    # `server` holds the state of each feature, so it imports them all.
                    if (module == "server" || imported == module || (module, imported) in place) continue
                    place[module, imported] = FILENAME ":" FNR
                    from[module, imported] = module
                    to[module, imported] = imported
                }
            }
            END {
                # Only imports on circles stay if those are removed that lead to a module without imports, or begin in
                # one that no other imports.
                do {
                    removed = 0
                    split("", imports)
                    split("", is_imported)
                    for (edge in from) {imports[from[edge]]; is_imported[to[edge]]}
                    for (edge in from) if (!(to[edge] in imports) || !(from[edge] in is_imported)) {
                        delete from[edge]
                        removed = 1
                    }
                } while (removed)
                for (edge in from) print place[edge] ": " from[edge] " imports " to[edge]
            }' | sort
}

# The number of files that each type of a crate has methods in, without tests: "crate/Type files".
methods() {
    local crate
    for crate in crates/*/; do
        find "$crate/src" -name '*.rs' ! -name '*tests.rs' ! -path '*/tests/*' | sort | xargs awk -v crate="$(basename "$crate")" '
            FNR == 1 {in_test = 0}
            '"$SKIP_TESTS"'
            /^impl[ <]/ && !/ for / {
                type = substr($0, 5)
                # The parameters, which may have parameters.
                for (depth = 0; type ~ /^[ <]/ || depth > 0; type = substr(type, 2)) {
                    if (type ~ /^</) depth++
                    if (type ~ /^>/ && last != "-") depth--
                    last = substr(type, 1, 1)
                }
                gsub(/[^A-Za-z0-9_].*/, "", type)
                if (!((type, FILENAME) in seen)) files[type]++
                seen[type, FILENAME]
            }
            END {for (type in files) print crate "/" type, files[type]}'
    done
}

layout() {
    local file lines wrong=0 type files
    complain() {
        echo "$*"
        wrong=1
    }
    while read -r file; do
        [[ $file != crates/replication/proto/*.v1.rs ]] || continue # generated
        head -n 1 "$file" | grep -q '^//!' || complain "$file does not open with //!"
        lines=$(awk "$SKIP_TESTS"' {n++} END {print n + 0}' "$file")
        case $file in
            */tests/* | */tests.rs) ;;
            *) [[ $lines -le 700 ]] || complain "$file has $lines lines without its tests" ;;
        esac
        case $file in
            crates/engine/src/disk/os* | */tests.rs) ;;
            crates/engine/src/*)
                ! grep -nE '^[^/]*(std::fs|(SystemTime|Instant)::now)' "$file" ||
                    complain "$file reaches the machine; only disk/os may"
                ;;
            crates/raft/src/seeds/*) ;;
            crates/raft/src/*)
                ! grep -nE '^[^/]*(std::(env|fs|io|net|process|thread)|SystemTime|Instant)' "$file" ||
                    complain "$file reaches the machine; nothing in crates/raft may"
                ;;
            crates/topology/src/*)
                ! grep -nE '^[^/]*std::(env|fs|io|process|thread|time|net::(Tcp|Udp))' "$file" ||
                    complain "$file reaches the machine; nothing in crates/topology may"
                ;;
            crates/resp/src/*)
                ! grep -nE '^[^/]*(std::(env|fs|net|os|process|thread|time)|(mio|tokio|socket2|rustix|libc)::)' "$file" ||
                    complain "$file names sockets or files; nothing in crates/resp may"
                ;;
        esac
        ! grep -nE 'TODO|FIXME|todo!\(|unimplemented!\(' "$file" || complain "$file is not finished"
    done < <(find crates fuzz -name target -prune -o -name '*.rs' -print | sort)
    while read -r type files; do
        [[ $files -le 5 ]] || complain "$type has methods in $files files, more than 5: make several types of it"
    done < <(methods)
    circles >"$SCRATCH/circles"
    [[ ! -s $SCRATCH/circles ]] || complain "$(cat "$SCRATCH/circles")
modules of the server import each other in a circle; ARCHITECTURE.md has their order"
    ! sed '/^\[dev-dependencies/,$d' crates/commands/Cargo.toml | grep -E 'aryavarth-(server|write-path|node)' ||
        complain "commands of the data types can name the server or a write queue"
    # A node knows no commands, sessions or client sockets. The settings split lines as the protocol does.
    ! cargo tree --quiet --package aryavarth-node --edges normal --prefix none | grep -E '^aryavarth-(server|cli) ' &&
        ! grep aryavarth-resp crates/node/Cargo.toml ||
        complain "the node depends on the server or on its protocol"
    # The first command that a newcomer runs builds the command line: in a minute or two without the server.
    ! cargo tree --quiet --package aryavarth-cli --edges normal --prefix none | grep -E '^(aryavarth-server|object_store) ' ||
        complain "the command line depends on the server, or on object storage"
    [[ $wrong == 0 ]] || fail "the layout rules above are broken"
}
