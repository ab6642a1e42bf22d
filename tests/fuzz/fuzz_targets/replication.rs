//! Bytes as the answers of a source of `REPLICAOF`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::replication(bytes);
});
