//! Fuzzes Lua scripting with an arbitrary script and arguments.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_lua(bytes);
});
