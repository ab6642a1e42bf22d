//! Fuzzes the server with a client session derived from arbitrary bytes.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_conversation(bytes);
});
