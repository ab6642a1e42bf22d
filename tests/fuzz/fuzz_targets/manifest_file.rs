//! Fuzzes opening a store whose manifest has incorrect contents but a valid checksum.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth::fuzzing::fuzz_manifest_file(bytes);
});
