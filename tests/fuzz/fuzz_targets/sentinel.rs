//! Fuzzes the Sentinel port with arbitrary requests.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_sentinel_port(bytes);
});
