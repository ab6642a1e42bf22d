//! Fuzzes the RESP request parser, feeding it the input both whole and in pieces.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_request_decoder(bytes);
});
