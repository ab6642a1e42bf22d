//! Bytes as a path, a JSON document and a value.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::json(bytes);
});
