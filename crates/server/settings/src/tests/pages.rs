//! Checks that the generated settings documentation is up to date. Run `UPDATE=1 cargo test` to
//! regenerate it.

use super::super::{Config, SETTINGS, render_settings_reference, sample_config_file};
use super::{Scratch, differing, in_repository};

#[expect(clippy::disallowed_methods, reason = "the files of the repository")]
fn agrees(path: &str, text: &str) {
    let path = in_repository(path);
    if std::env::var_os("UPDATE").is_some_and(|update| update == "1") {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
    }
    let stands = std::fs::read(&path).unwrap_or_default();
    let path = path.display();
    assert!(stands == text.as_bytes(), "{path} is stale: review with UPDATE=1 and git diff");
}

#[test]
fn the_page_is_fresh() {
    agrees("docs/configuration.md", &render_settings_reference());
}

#[test]
fn the_file_is_fresh() {
    agrees("deploy/aryavarth.toml", &sample_config_file());
}

#[test]
fn the_sample_file_lists_the_defaults() {
    let lines = sample_config_file();
    let settings: Vec<&str> = lines
        .lines()
        .filter_map(|line| {
            line.strip_prefix('#').filter(|rest| rest.starts_with(|c: char| c.is_ascii_lowercase()))
        })
        .collect();
    assert_eq!(settings.len(), SETTINGS.len());
    // Uncommenting every setting in the sample file must give the default configuration.
    let config = Scratch::new(&settings.join("\n")).load().unwrap();
    assert_eq!(differing(&config, &Config::default()), Vec::<&str>::new());
    let untouched = Scratch::new(&lines).load().unwrap();
    assert_eq!(differing(&untouched, &Config::default()), Vec::<&str>::new());
}
