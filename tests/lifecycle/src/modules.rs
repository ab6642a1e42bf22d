//! The modules that every Redis in the test loads, so that it can serve as the model for their data
//! types.
//!
//! The `REDIS_MODULES` environment variable lists the module files in the same format as `PATH`. A
//! row of `commands.txt` with the condition `[NAME.so]` is used only if that file is listed.

use std::env;
use std::path::PathBuf;

fn files() -> Vec<PathBuf> {
    env::var_os("REDIS_MODULES").iter().flat_map(env::split_paths).collect()
}

pub fn is_module_condition(condition: &str) -> bool {
    condition.ends_with(".so")
}

pub fn is_loaded(name: &str) -> bool {
    files().iter().any(|file| file.ends_with(name))
}

/// Returns the Redis configuration that loads the modules. It also disables RDB compression,
/// because module values are compared by their `DUMP` payloads, which only Redis would compress.
pub fn redis_settings() -> String {
    let lines = |file: PathBuf| format!("loadmodule {}\nrdbcompression no\n", file.display());
    files().into_iter().map(lines).collect()
}

pub fn aryavarth_module_setting() -> Option<String> {
    has_configured_modules().then(|| "replicas-have-modules yes".to_owned())
}

pub fn has_configured_modules() -> bool {
    !files().is_empty()
}
