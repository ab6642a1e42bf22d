//! Fuzzes the reader for the objects of a logical backup.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_backup(bytes);
});
