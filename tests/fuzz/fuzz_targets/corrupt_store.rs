//! Fuzzes the store's handling of corruption anywhere in its files.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth::fuzzing::corrupt_store(bytes);
});
