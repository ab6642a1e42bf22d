//! Bytes as a schema, a document and a search.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::search(bytes);
});
