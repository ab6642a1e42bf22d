//! Fuzzes the decoder for log records.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth::fuzzing::fuzz_record(bytes);
});
