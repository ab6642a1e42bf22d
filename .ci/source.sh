# Steps that read the source and the documentation.

GENERATE=crates/cluster/replication/proto/generate/Cargo.toml

runner() {
    need_programs git
    .ci/test-runner
}

formatting() {
    need_component fmt rustfmt
    cargo fmt --all --check
    cargo fmt --manifest-path bench/Cargo.toml --check
    cargo fmt --manifest-path bench/cluster/Cargo.toml --check
    cargo fmt --manifest-path tests/fuzz/Cargo.toml --check
    cargo fmt --manifest-path "$GENERATE" --check
}

# The committed code of the messages between nodes is what peer.proto gives.
generated_code() {
    local generated=aryavarth.peer.v1.rs
    mkdir "$SCRATCH/proto"
    CARGO_TARGET_DIR=$TARGET/generate cargo run --locked --manifest-path "$GENERATE" -- "$SCRATCH/proto"
    diff "crates/cluster/replication/proto/$generated" "$SCRATCH/proto/$generated" ||
        fail "$generated is not what peer.proto gives; write it again: cargo run --manifest-path $GENERATE"
}

lints() {
    need_component clippy clippy
    # In a directory of its own, as Cargo locks it.
    cargo clippy --workspace --all-targets --target-dir "$TARGET/lints" -- -D warnings
    # The tests switch on the features of the simulation for the whole workspace, so the programs that users build need their own check.
    cargo clippy --package aryavarth-server --package aryavarth-cli --target-dir "$TARGET/lints" -- -D warnings
}

library_documentation() {
    RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --keep-going --target-dir "$TARGET/lints"
}

# The documentation builds as a book, and each link in it has its page and its heading.
book() {
    need_programs python3
    need_conda mdbook mdbook=0.5
    PATH=$TOOLS/mdbook/bin:$PATH docs/tools/book "$SCRATCH/book"
}

# The rules of these three steps are in xtask/src/rules.rs.
layout() {
    xtask layout
}

pages() {
    xtask pages
    need_programs python3
    bench/run --check
}

ignored_tests() {
    xtask ignored
}
