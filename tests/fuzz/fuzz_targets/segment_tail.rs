//! Fuzzes recovery with arbitrary bytes after the last record of the open segment.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth::fuzzing::fuzz_segment_tail(bytes);
});
