//! Fuzzes the reader for Redis RDB files.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_rdb_file(bytes);
});
