//! Bytes as an append-only file of Redis.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::aof(bytes);
});
