//! Fuzzes the parser for `redis.conf`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    aryavarth_server::fuzzing::fuzz_redis_conf(bytes);
});
