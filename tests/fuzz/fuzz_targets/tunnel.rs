//! Fuzzes the handling of frames sent between two nodes of a replicated server.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_tunnel(bytes);
});
