# Builds shared by several steps. Each runs only once per CI run, so that later steps do not wait for Cargo's lock.

# once NAME COMMAND…: runs the command, unless it has succeeded in this run.
once() {
    exclusively "$1" unless_done "$@"
}

unless_done() {
    [[ -e $SHARED/$1.done ]] || { "${@:2}" && touch "$SHARED/$1.done"; }
}

# Builds the binaries in $PROGRAMS, with options that let Cargo reuse the same libraries for the tests.
build_programs() {
    once programs cargo build --profile test --workspace --bins --examples
}

# Builds optimised binaries in $TARGET/release.
build_optimised() {
    once optimised cargo build --release --workspace --bins --examples
}

# Runs xtask with a separate target directory, because other builds lock theirs for minutes.
xtask() {
    CARGO_TARGET_DIR=$TARGET/xtask cargo xtask "$@"
}
