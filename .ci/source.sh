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

# Checks that the committed protobuf code is up to date with peer.proto.
generated_code() {
    local generated=aryavarth.peer.v1.rs
    mkdir "$SCRATCH/proto"
    CARGO_TARGET_DIR=$TARGET/generate cargo run --locked --manifest-path "$GENERATE" -- "$SCRATCH/proto"
    diff "crates/cluster/replication/proto/$generated" "$SCRATCH/proto/$generated" ||
        fail "$generated is not what peer.proto gives; write it again: cargo run --manifest-path $GENERATE"
}

lints() {
    need_component clippy clippy
    # Use a separate target directory, because Cargo locks it.
    cargo clippy --workspace --all-targets --target-dir "$TARGET/lints" -- -D warnings
    # The tests switch on the features of the simulation for the whole workspace, so the programs that users build need their own check.
    cargo clippy --package aryavarth-server --package aryavarth-cli --target-dir "$TARGET/lints" -- -D warnings
}

library_documentation() {
    RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --keep-going --target-dir "$TARGET/lints"
}

# Builds the documentation as a book, and checks that every link points to an existing page and heading.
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
