//! Fuzzes the conversion of a legacy KVS1 log.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth::fuzzing::fuzz_kvs1_log(bytes);
});
