//! Fuzz target for the `redis-server` configuration file.

use aryavarth_resp::split_inline;
use aryavarth_settings::{Config, ConfigSources, LiveConfig, RedisArguments};

/// Loads the settings and formats them as `CONFIG GET *` does. Returns the number of settings.
pub fn fuzz_redis_conf(bytes: &[u8]) -> usize {
    let input = String::from_utf8_lossy(bytes).into_owned();
    if input.lines().any(leaves_process) {
        return 0;
    }
    let redis = Some(RedisArguments { input, ..RedisArguments::default() });
    let sources = ConfigSources { redis, ..ConfigSources::default() };
    match Config::load(&sources) {
        Ok(config) => LiveConfig::new(config, &sources).get(&[b"*"], |_, _| true).len(),
        Err(error) => {
            assert!(!error.to_string().is_empty());
            0
        }
    }
}

/// Returns whether a configuration line would access the real disk or trigger a DNS lookup.
fn leaves_process(line: &str) -> bool {
    let mut words = Vec::new();
    let _ = split_inline(line.trim().as_bytes(), |word| words.push(word.to_ascii_lowercase()));
    words.first().is_some_and(|name| name == b"include" || name == b"bind")
}
