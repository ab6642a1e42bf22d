# Steps that read the source and the documentation.

GENERATE=crates/replication/proto/generate/Cargo.toml

formatting() {
    need_component fmt rustfmt
    cargo fmt --all --check
    cargo fmt --manifest-path crates/bench/Cargo.toml --check
    cargo fmt --manifest-path crates/bench/cluster/Cargo.toml --check
    cargo fmt --manifest-path fuzz/Cargo.toml --check
    cargo fmt --manifest-path "$GENERATE" --check
}

# The committed code of the messages between nodes is what peer.proto gives.
generated_code() {
    local generated=aryavarth.peer.v1.rs
    mkdir "$SCRATCH/proto"
    CARGO_TARGET_DIR=$TARGET/generate cargo run --locked --manifest-path "$GENERATE" -- "$SCRATCH/proto"
    diff "crates/replication/proto/$generated" "$SCRATCH/proto/$generated" ||
        fail "$generated is not what peer.proto gives; write it again: cargo run --manifest-path $GENERATE"
}

lints() {
    need_component clippy clippy
    # In a directory of its own, as Cargo locks it.
    cargo clippy --workspace --all-targets --target-dir "$TARGET/lints" -- -D warnings
}

library_documentation() {
    RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps
}

pages() {
    # The example that people copy is the first one of the library, which `cargo test` runs.
    local example='/^```rust$/{inside=1;next} /^```$/{inside=0} inside'
    awk "$example" README.md >"$SCRATCH/readme.rs"
    sed -n 's|^//! \{0,1\}||p' crates/engine/src/lib.rs |
        awk '/^```/ {if (inside) exit; inside = !block && $0 == "```"; block = !block; next} inside && !/^# /' \
            >"$SCRATCH/lib.rs"
    diff "$SCRATCH/readme.rs" "$SCRATCH/lib.rs" ||
        fail "the example of the README is not that of crates/engine/src/lib.rs"
    test -s "$SCRATCH/readme.rs" || fail "README.md has no example"
    local page link name figure
    for page in *.md applications/*.md docs/*.md docs/decisions/*.md; do
        for link in $(grep -oE '\]\([^)#]+' "$page" | cut -c 3- | grep -v '^http'); do
            test -e "$(dirname "$page")/$link" || fail "$page links to $link, which is not there"
        done
    done
    # Source files and folders that the pages for newcomers name.
    find applications crates docs deploy fuzz -name target -prune -o -print >"$SCRATCH/files"
    for name in $(grep -ohE '`[a-z0-9_./-]+(\.rs|/)`' ARCHITECTURE.md docs/tour.md | tr -d '`'); do
        grep -qE "(^|/)${name%/}$" "$SCRATCH/files" || fail "the pages name $name, which is not there"
    done
    # Names of tests, which are sentences, and of what is printed (also without the unit that figures have at their end).
    for name in $(grep -ohE '`[a-z0-9]+(_[a-z0-9]+){3,}`' docs/*.md docs/decisions/*.md | tr -d '`'); do
        figure=$(sed -E 's/_(total|seconds|bytes)$//' <<<"$name")
        grep -rqsE --include='*.rs' --exclude-dir=target "fn $name\(\)|\"[^\"]*$figure|^ *$name:" crates ||
            fail "the pages name $name, which is not there"
    done
}
