# Steps that run the tests written in Rust.

tests() {
    grep -qE '^cargo test --workspace( +#|$)' README.md || fail "README.md does not test with: cargo test --workspace"
    # The programs come first, so that applications run while the tests are compiled.
    build_programs
    TEST_DEPTH=quick cargo test --workspace --no-fail-fast
}

# Runs the same tests as the step "tests", but with all their seeds, crash points and variants.
unsampled_tests() {
    build_programs
    cargo test --workspace --tests --no-fail-fast
}

# Runs the commands in the README and the first guide against the test binaries.
first_commands() {
    need_programs python3 ip:iproute2
    build_programs
    # Use a separate network namespace if possible, because the examples listen on the default Redis port.
    local page isolated=(unshare --net --map-root-user sh -c 'ip link set lo up && exec "$@"' --)
    "${isolated[@]}" true 2>/dev/null || isolated=()
    ! "${isolated[@]}" bash -c ': </dev/tcp/127.0.0.1/6379' 2>/dev/null || cannot_run "another server has port 6379"
    for page in README.md docs/start.md; do
        "${isolated[@]}" docs/tools/try-commands "$PROGRAMS" "$page"
    done
}

# The guide downloads packages and a model, so it cannot have a network of its own.
search_by_meaning() {
    need_python
    build_programs
    ! bash -c ': </dev/tcp/127.0.0.1/6379' 2>/dev/null || cannot_run "another server has port 6379"
    docs/tools/try-commands --examples "$PROGRAMS" docs/search-by-meaning.md
}

# Runs tests, and fails if none ran, for example because a filter no longer matches.
must_test() {
    local output
    output=$(mktemp "$SCRATCH/tests.XXXXXX")
    "$@" 2>&1 | tee "$output"
    grep -qE '^running [1-9]' "$output" || fail "no test ran: $*"
}

# Runs a test program of a crate that the step "tests" has built. `cargo test --test …` would choose other features,
# and build most crates once more.
run_built() {
    local crate=$1 name=$2 program
    shift 2
    program=$(cargo test --workspace --no-run --message-format json |
        grep -F "\"manifest_path\":\"$ROOT/$crate/Cargo.toml\"" |
        sed -nE "s/.*\"kind\":\[\"(test|lib)\"\].*\"name\":\"$name\".*\"executable\":\"([^\"]+)\".*/\2/p")
    [[ -n $program ]] || fail "$crate has no test program $name"
    (cd "$crate" && "$program" "$@")
}

# marked_tests REASON [OPTION…]: runs all ignored tests whose reason starts with REASON. The options are passed to Cargo.
marked_tests() {
    local reason=$1 names passed
    shift
    mapfile -t names < <(xtask list-ignored "$reason")
    [[ ${#names[@]} -gt 0 ]] || fail "no test is marked \"$reason\""
    # Limit the parallelism, because these tests are CPU-bound or keep clusters under load.
    RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) + 1))} \
        cargo test --workspace "${@:---tests}" --no-fail-fast -- --ignored "${names[@]}" 2>&1 | tee "$SCRATCH/marked"
    passed=$(awk '/^test result: ok/ {sum += $4} END {print sum}' "$SCRATCH/marked")
    [[ $passed == "${#names[@]}" ]] || fail "$passed tests ran, but ${#names[@]} are marked \"$reason\""
}

planted_bugs() {
    marked_tests 'planted bug;'
}

# Unoptimised servers would take several times as long.
long_tests() {
    need_programs ss:iproute2
    build_optimised
    PROGRAMS=$TARGET/release marked_tests 'long;'
}

counted_memory() {
    build_optimised
    marked_tests 'needs an optimised build' --release --test memory
}

# Fails if the work or the memory of the server grows much faster than its input.
scaling() {
    need_programs python3 strace valgrind gcc pkg-config
    build_optimised
    tests/scaling/run "$TARGET/release/aryavarth-server"
}

# Runs the tests that need root to create network namespaces, control groups and mounts, change file owners, or delay syncs with
# strace.
root_tests() {
    need_namespaces
    need_programs ip:iproute2 strace
    marked_tests 'needs root'
}

thirty_nodes() {
    need_namespaces
    need_programs ip:iproute2
    build_optimised
    must_test env PROGRAMS="$TARGET/release" cargo test --workspace --test cluster -- --ignored thirty_nodes
}

hundred_nodes() {
    build_optimised
    "$TARGET/release/aryavarth-sim" --seed 1 --nodes 100
}

# Checks the time and memory goals. Noise can only make a run slower, so the best of three runs counts.
goals() {
    must_test run_built crates/engine aryavarth --ignored bytes_of_resident_memory
    build_optimised
    local filter
    for filter in hostile:: delay_no_client unread_messages largest_arguments; do
        best_of_three cargo test --release --workspace --test standalone -- --include-ignored --test-threads 1 "$filter"
    done
}

# Fails if a common command takes more instructions than its limit in bench/suite/costs/instructions.py.
instruction_counts() {
    need_programs python3 strace valgrind gcc
    need_bullmq
    need_sidekiq
    cargo build --profile dist --locked
    bench/costs.py instructions "$TARGET/dist/aryavarth-server" --quick --dir "$SCRATCH"
}

# Repeats tests only if each failure is a missed goal: see tests/testkit/src/delay.rs.
best_of_three() {
    local attempt missed
    for attempt in 1 2 3; do
        if "$@" 2>&1 | tee "$SCRATCH/attempt"; then
            grep -qE '^running [1-9]' "$SCRATCH/attempt" || fail "no test ran: $*"
            return
        fi
        missed=$(grep -c '^another client waited' "$SCRATCH/attempt") || true
        grep -q "^test result: FAILED.* $missed failed" "$SCRATCH/attempt" || fail "$*"
    done
    fail "the goal was missed in $attempt runs: $*"
}

interleavings() {
    RUSTFLAGS='--cfg loom' CARGO_TARGET_DIR=$TARGET/loom \
        must_test cargo test -p aryavarth --lib --release loom_tests
}

exhaustive_crashes() {
    TEST_DEPTH=exhaustive must_test run_built crates/engine simulated crash::
    TEST_DEPTH=exhaustive marked_tests 'exhaustive;'
    TEST_DEPTH=exhaustive must_test run_built crates/tools/cli command_line survives_kill_9
}

# Runs only single-threaded tests on the simulated disk, whose results do not depend on timing.
exhaustive_corruption() {
    TEST_DEPTH=exhaustive must_test run_built crates/engine simulated corruption::
    TEST_DEPTH=exhaustive must_test run_built crates/engine simulated replicated::
    TEST_DEPTH=exhaustive must_test run_built crates/engine aryavarth random_steps
}

exhaustive_ordered() {
    # Check the same guarantees for an ordered keyspace. KVS1 is skipped because its keys always go into the default keyspace.
    ARYAVARTH_KEYSPACE=ordered must_test run_built crates/engine simulated crash:: --skip kvs1
    ARYAVARTH_KEYSPACE=ordered must_test run_built crates/engine simulated --ignored crash::writes_ crash::blind_writes_
    ARYAVARTH_KEYSPACE=ordered must_test run_built crates/engine simulated corruption::
    ARYAVARTH_KEYSPACE=ordered must_test run_built crates/engine simulated faults:: --include-ignored
}

exhaustive_compressed() {
    # Check the same guarantees when compaction compresses values.
    ARYAVARTH_COMPRESSION=always must_test run_built crates/engine simulated crash:: --include-ignored --skip writes_
    ARYAVARTH_COMPRESSION=always must_test run_built crates/engine simulated faults:: --include-ignored
}

exhaustive_faults() {
    # Crash the server at every disk call. The "tests" step covers only a sample of the calls.
    TEST_DEPTH=exhaustive must_test run_built crates/server/server faults crash:: divided:: scripts::
}

# Simulates complete nodes with a range of seeds. A failing seed prints the command that replays it.
simulation() {
    build_programs
    "$PROGRAMS/aryavarth-sim" --seeds 1..9
    "$PROGRAMS/aryavarth-sim" --seeds 3000000..3000001 # a replicated server with logs that exceed the memory
}

more_simulation() {
    build_programs
    # 64 is CLEAN_SEEDS in tests/sim/tests/simulation.rs.
    "$PROGRAMS/aryavarth-sim" --seeds 9..64
    "$PROGRAMS/aryavarth-sim" --seeds 1000005..1000015 # a replicated server
    "$PROGRAMS/aryavarth-sim" --seeds 2000001..2000009 # logs that exceed the memory
    "$PROGRAMS/aryavarth-sim" --seeds 3000001..3000004 # both
    # Raft alone. 10,000 is CI_SEED_COUNT in crates/cluster/raft/src/seeds/mod.rs.
    SEEDS=10000 must_test run_built crates/cluster/raft aryavarth_raft no_seed_breaks_a_guarantee
}

# Runs the coverage-guided fuzzers. They use no sanitizer, so a stable compiler is sufficient.
fuzzing() {
    need_programs c++:g++
    need_cargo_program cargo-fuzz 0.13.2
    export RUSTC_BOOTSTRAP=1
    local target targets options=(--fuzz-dir tests/fuzz --sanitizer none --debug-assertions --codegen-units 16 --target-dir "$TARGET/fuzz")
    # Use the workspace's dependency versions rather than the newest ones.
    cp Cargo.lock tests/fuzz/Cargo.lock
    targets=$(cargo fuzz list --fuzz-dir tests/fuzz)
    [[ -n $targets ]] || fail "there is no fuzz target"
    cargo fuzz build "${options[@]}"
    for target in $targets; do
        mkdir -p "tests/fuzz/corpus/$target"
        [[ ! -d tests/fuzz/seeds/$target ]] || cp "tests/fuzz/seeds/$target"/* "tests/fuzz/corpus/$target"
        # Allow long inputs immediately, because the run is too short to grow them gradually.
        cargo fuzz run "${options[@]}" "$target" -- -max_total_time="${FUZZ_SECONDS:-30}" -len_control=0 -max_len=1000 \
            -dict=tests/fuzz/numbers.dict -timeout=120 -print_final_stats=1
    done
}

# Sends a fixed number of commands rather than running for a fixed time, so that every machine sends the same ones.
fuzzed_servers() {
    need_programs python3
    build_programs
    # Before all formats had one validator, the first episode of each seed stored a key that no backup could restore.
    tests/fuzz/server/run --programs "$PROGRAMS" --seeds 1..3 --commands 1000
}

more_fuzzed_servers() {
    need_programs python3
    build_programs
    # Before the allocator measured memory, seed 3 exceeded the limits by indexing, and seed 114 by an aggregation.
    # The check of copies deletes long values, so these seeds would no longer reach the same state with it.
    tests/fuzz/server/run --programs "$PROGRAMS" --seeds 3..4 --without-copies
    tests/fuzz/server/run --programs "$PROGRAMS" --seeds 114..115 --without-copies
    tests/fuzz/server/run --programs "$PROGRAMS" --seeds 19..20 --without-copies
    tests/fuzz/server/run --programs "$PROGRAMS" --seeds 20..21 --commands 1000 --topology replicated
    touch "$SCRATCH/planted"
    if TMPDIR=$SCRATCH PLANTED_PANIC=$SCRATCH/planted tests/fuzz/server/run --programs "$PROGRAMS" --seeds 0..1 >"$SCRATCH/report" 2>&1; then
        fail "the fuzzer has missed a panic"
    fi
    grep -aq 'FAILED.*planted panic' "$SCRATCH/report" || fail "$(cat "$SCRATCH/report")"
    TMPDIR=$SCRATCH PLANTED_LOSS=1 tests/fuzz/server/run --programs "$PROGRAMS" --seeds 1..2 --commands 10 >"$SCRATCH/report" 2>&1 || true
    grep -aq 'FAILED.*differs' "$SCRATCH/report" || fail "the fuzzer has missed a lost key: $(cat "$SCRATCH/report")"
}

fuzzed_servers_with_fresh_seeds() {
    need_programs python3
    build_optimised
    tests/fuzz/server/run --programs "$TARGET/release" --minutes 60 --topology single replicated single sharded --shrink-seconds 300
}
