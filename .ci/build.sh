# The builds that steps share. Each happens once in a run, so a later step does not wait for Cargo's lock.

# once NAME COMMAND…: runs the command, unless it has succeeded in this run.
once() {
    exclusively "$1" unless_done "$@"
}

unless_done() {
    [[ -e $SHARED/$1.done ]] || { "${@:2}" && touch "$SHARED/$1.done"; }
}

# The programs in $PROGRAMS. With these options, Cargo compiles the same libraries as for the tests.
build_programs() {
    once programs cargo build --profile test --workspace --bins --examples
}

# The programs in $TARGET/release.
build_optimised() {
    once optimised cargo build --release --workspace --bins --examples
}

# In a directory of its own, as other builds lock theirs for minutes.
xtask() {
    CARGO_TARGET_DIR=$TARGET/xtask cargo xtask "$@"
}
