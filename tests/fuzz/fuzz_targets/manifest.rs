//! Fuzzes the decoder for the store's manifest.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth::fuzzing::fuzz_manifest(bytes);
});
