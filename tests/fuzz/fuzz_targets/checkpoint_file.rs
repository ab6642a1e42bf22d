//! Fuzzes opening a store whose checkpoint has incorrect contents but valid checksums.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth::fuzzing::fuzz_checkpoint_file(bytes);
});
