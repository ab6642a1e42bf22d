//! Fuzzes a `REPLICAOF` replica with arbitrary responses from its primary.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_replication(bytes);
});
