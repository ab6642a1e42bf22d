//! Fuzzes the reader for Redis append-only files.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_aof(bytes);
});
