//! Tests for the settings crate, and the fixtures that they share.

mod ignored;
mod load;
mod pages;
mod protections;
mod redis_names;
mod rewrite;
mod run_time;
mod table;

use std::path::{Path, PathBuf};

use super::{Config, ConfigError, ConfigSources, LiveConfig};

/// A configuration file in its own temporary directory.
struct Scratch {
    directory: tempfile::TempDir,
}

impl Scratch {
    fn new(text: &str) -> Scratch {
        let scratch = Scratch { directory: tempfile::tempdir().unwrap() };
        scratch.write(text.as_bytes());
        scratch
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("a.toml")
    }

    #[expect(clippy::disallowed_methods, reason = "the file of an operator")]
    fn write(&self, bytes: &[u8]) {
        std::fs::write(self.path(), bytes).unwrap();
    }

    #[expect(clippy::disallowed_methods, reason = "the file of an operator")]
    fn text(&self) -> String {
        String::from_utf8(std::fs::read(self.path()).unwrap()).unwrap()
    }

    fn sources(&self) -> ConfigSources {
        ConfigSources { file: Some(self.path()), ..ConfigSources::default() }
    }

    fn load(&self) -> Result<Config, ConfigError> {
        Config::load(&self.sources())
    }

    /// Loads the file and returns its errors, one per line, with the directory stripped from paths.
    fn errors(&self) -> String {
        let directory = format!("{}/", self.directory.path().display());
        self.load().unwrap_err().to_string().replace(&directory, "")
    }

    fn live(&self) -> LiveConfig {
        LiveConfig::new(self.load().unwrap(), &self.sources())
    }
}

/// Returns the errors from loading a configuration file that contains `text`.
fn errors_of(text: &str) -> String {
    Scratch::new(text).errors()
}

fn from(environment: &[(&str, &str)], flags: &[(&str, &str)]) -> ConfigSources {
    let environment = environment.iter().map(|(name, value)| (name.into(), value.into()));
    let flags = flags.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    ConfigSources {
        environment: environment.collect(),
        flags: flags.collect(),
        ..ConfigSources::default()
    }
}

/// Returns the names of the settings that differ between two configurations.
fn differing(one: &Config, other: &Config) -> Vec<&'static str> {
    let settings = super::SETTINGS.iter().filter(|setting| !(setting.same)(one, other));
    settings.map(|setting| setting.name).collect()
}

/// Resolves `path` relative to the repository root.
fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
}
