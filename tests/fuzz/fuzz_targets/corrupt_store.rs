//! Fuzzes the store's handling of corruption anywhere in its files.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth::fuzzing::fuzz_corrupt_store(bytes);
});
