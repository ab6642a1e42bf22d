//! Fuzzes JSON operations with an arbitrary path, document and value.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_json(bytes);
});
