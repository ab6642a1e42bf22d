//! The modules that each Redis loads, so that it is a model for module types.
//!
//! The variable `REDIS_MODULES` lists their files, like `PATH`. A row of `commands.txt` with the condition
//! `[NAME.so]` is drawn only if there is such a file.

use std::env;
use std::path::PathBuf;

fn files() -> Vec<PathBuf> {
    env::var_os("REDIS_MODULES").iter().flat_map(env::split_paths).collect()
}

pub fn is_named_by(condition: &str) -> bool {
    condition.ends_with(".so")
}

pub fn is_loaded(name: &str) -> bool {
    files().iter().any(|file| file.ends_with(name))
}

/// Values of module types are compared by `DUMP`, which only Redis would compress.
pub fn redis_settings() -> String {
    let lines = |file: PathBuf| format!("loadmodule {}\nrdbcompression no\n", file.display());
    files().into_iter().map(lines).collect()
}

pub fn our_setting() -> Option<String> {
    are_any().then(|| "replicas-have-modules yes".to_owned())
}

pub fn are_any() -> bool {
    !files().is_empty()
}
