# The step "plain words".

# Words with a meaning of their own in this project, which a new reader does not know, and what to write instead.
HOUSE_WORDS=(
    'whoever|whomever|whosever=name the subject'
    'nobody=no client, no node, no thread'
    'settle|settles|settled|settling|unsettled=commit, committed, uncommitted'
    'lane|lanes=shard queue'
    'proposer|proposers=write path'
    'pulse|pulses=heartbeat'
    'heard=last seen, received'
    'bell|bells=waker'
    'told|tell|tells=notify, report, show'
    'damage|damages|damaged|rot|rots|rotted|rotten=corrupt, corruption'
    'mend|mends|mended|mending=repair'
    'anew=again, rebuild'
    'let go|given up=remove, lost'
    'let in=admit'
    'pages for operators=admin endpoint'
)
# Files and folders that must be free of them.
PLAIN=(*.md applications/*.md docs deploy crates/*/src crates/*/tests)

# The prose of a file with its line numbers: no code, no paths, no names in backquotes; of source files comments and
# messages, and names that are sentences. Other identifiers, such as --skip-damaged, are no prose.
prose() {
    case $1 in
        *.md) awk '/^ *```/ {code = !code; next}
            !code {gsub(/`[^`]*`/, ""); gsub(/\]\([^)]*\)/, "]"); print FNR ": " $0}' "$1" ;;
        *.rs) awk '{
            text = ""
            if (match($0, /fn [a-z0-9_]+/)) {
                name = substr($0, RSTART + 3, RLENGTH - 3)
                if (gsub(/_/, " ", name) > 2) text = name
            }
            if (match($0, /(^|[^:"])\/\/.*/)) {text = text " " substr($0, RSTART); $0 = substr($0, 1, RSTART - 1)}
            while (match($0, /"([^"\\]|\\.)*"/)) {
                message = substr($0, RSTART, RLENGTH)
                $0 = substr($0, RSTART + RLENGTH)
                if (message ~ / /) text = text " " message
            }
            gsub(/`[^`]*`|\{[^}]*\}/, "", text)
            if (text != "") print FNR ": " text
        }' "$1" ;;
        *) awk '/^ *# / {gsub(/`[^`]*`/, ""); print FNR ": " $0}' "$1" ;;
    esac | sed -E 's/-?-[a-z]+(-[a-z]+)*//g'
}

plain_words() {
    local file entry found=0
    while read -r file; do
        prose "$file" | sed "s|^|$file:|"
    done < <(find "${PLAIN[@]}" -type f ! \( -path '*/tests/*' ! -name '*.rs' ! -name '*.txt' \) | sort) >"$SCRATCH/prose"
    test -s "$SCRATCH/prose" || fail "there is no prose to check"
    for entry in "${HOUSE_WORDS[@]}"; do
        ! grep -E "^[^:]+:[0-9]+: (.*[^[:alnum:]_])?(${entry%=*})([^[:alnum:]_]|$)" -i "$SCRATCH/prose" || {
            echo "    write instead: ${entry#*=}"
            found=1
        }
    done
    # Short names are no prose, but these have a better word, too.
    ! grep -rnE --include='*.rs' '(let|let mut|fn) (is_)?(told|tell|heard|damaged|mend|mended)\b' "${PLAIN[@]}" || found=1
    [[ $found == 0 ]] || fail "the words above are not plain technical English"
}
