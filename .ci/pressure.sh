# Steps with a replicated server whose nodes have 256 MB each: see bench/pressure/README.md.

# under_pressure SCENARIO [OPTION…]: its samples and their plot stay beside the logs.
under_pressure() {
    need_programs python3
    [[ $(id -u) == 0 && -w /sys/fs/cgroup ]] || cannot_run "this user may not create control groups"
    build_optimised
    # Keep the data in $TARGET, because the temporary directory may be backed by memory.
    bench/pressure/soak.py "$1" "$TARGET/release" --dir "$TARGET" --out "$LOGS/$1" "${@:2}"
}

million_documents() {
    under_pressure search
}

jobs_under_faults() {
    need_bullmq
    NODE_PATH=$ROOT/tests/applications/target/node/node_modules under_pressure faults --seconds "${SOAK_SECONDS:-3600}"
}
