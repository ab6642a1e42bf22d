//! Fuzzes search with an arbitrary schema, document and query.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_search(bytes);
});
