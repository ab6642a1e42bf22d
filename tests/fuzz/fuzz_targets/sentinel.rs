//! Bytes as requests to the Sentinel port.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::sentinel(bytes);
});
