//! Applies arbitrary operations to both a store and an in-memory map, and compares the two.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth::fuzzing::fuzz_operations(bytes);
});
