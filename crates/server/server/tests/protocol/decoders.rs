//! Runs the fuzz targets on random input as part of the regular tests. This exercises the same code
//! as `tests/fuzz/`, but with fewer inputs and no coverage guidance.
//!
//! The inputs are generated from fixed seeds, so failures are reproducible.

use std::path::Path;

use aryavarth::fuzzing::run_with_random_inputs;
use aryavarth_server::fuzzing;
use aryavarth_testkit::{fuzz_input_count, quick_or_full};

#[test]
fn bytes_as_requests() {
    run_with_random_inputs(fuzz_input_count(5000), 200, |bytes| {
        _ = fuzzing::fuzz_request_decoder(bytes)
    });
}

#[test]
fn parts_of_requests_in_any_order() {
    const PARTS: [&str; 16] = [
        "*1\r\n",
        "*2\r\n",
        "*-1\r\n",
        "*0\r\n",
        "*41\r\n",
        "$3\r\nGET\r\n",
        "$0\r\n\r\n",
        "$301\r\n",
        "$-1\r\n",
        "$1\r\n*\r\n",
        "PING\r\n",
        "a \"b\\x00\" 'c'\n",
        "\"",
        "\r",
        "\n",
        "$4\r\n",
    ];
    run_with_random_inputs(fuzz_input_count(20_000), 30, |bytes| {
        let text: String = bytes.iter().map(|byte| PARTS[usize::from(byte % 16)]).collect();
        fuzzing::fuzz_request_decoder(text.as_bytes());
    });
}

#[test]
fn conversations_of_any_kind() {
    run_with_random_inputs(fuzz_input_count(400), 600, fuzzing::fuzz_conversation);
}

/// Runs a fuzz target on each of its seed files, both unchanged and with random bit flips.
///
/// Seeds must be valid input, so that the fuzzer gets past the initial checks. Seeds that reproduce
/// past bugs are exempt.
fn replay(name: &str, target: fn(&[u8]) -> usize) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fuzz/seeds").join(name);
    for file in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let seed = std::fs::read(file.path()).unwrap();
        let is_finding = file.file_name().to_string_lossy().starts_with("found-");
        assert!(target(&seed) > 0 || is_finding, "{} is refused", file.path().display());
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..quick_or_full(4, 20) {
            let mut changed = seed.clone();
            changed[random.usize(..seed.len())] ^= 1 << random.u8(..8);
            target(&changed);
        }
    }
}

macro_rules! replayed {
    ($($target:ident: $function:ident,)*) => {
        mod seeds {
            $(
                #[test]
                fn $target() {
                    super::replay(stringify!($target), super::fuzzing::$function);
                }
            )*
        }
    };
}

replayed! {
    aof: fuzz_aof,
    backup: fuzz_backup,
    json: fuzz_json,
    lua: fuzz_lua,
    rdb: fuzz_rdb_file,
    redis_conf: fuzz_redis_conf,
    replication: fuzz_replication,
    search: fuzz_search,
    sentinel: fuzz_sentinel_port,
    tunnel: fuzz_tunnel,
}
