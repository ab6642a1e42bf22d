//! Bytes as a script and its arguments.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::lua(bytes);
});
