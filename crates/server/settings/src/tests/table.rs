//! Consistency checks for the settings table.

use std::collections::BTreeSet;
use std::time::Duration;

use aryavarth::{Durability, Options};

use super::super::aliases::ALIASES;
use super::super::kind::SettingType;
use super::super::redis::{SYNONYMS, options};
use super::super::setting::{Bounds, Mutability, Setting, flags};
use super::super::table::FIELDS;
use super::super::types::TimeSpan;
use super::super::{Bytes, Config, SETTINGS, Secret};
use super::differing;

#[test]
fn names_are_unique_and_fields_are_called_like_them() {
    let mut names = BTreeSet::new();
    for (setting, field) in SETTINGS.iter().zip(FIELDS) {
        assert_eq!(setting.name.replace('-', "_"), *field);
        assert!(names.insert(setting.name), "{}", setting.name);
        assert!(!setting.help.is_empty() && !setting.help.ends_with('.'), "{}", setting.name);
    }
    assert_eq!(SETTINGS.len(), FIELDS.len());
    let others = ALIASES.iter().map(|alias| alias.name);
    let options = options().map(|option| option.name);
    for name in others.chain(options) {
        assert!(names.insert(name), "{name}");
        assert_eq!(name, name.to_ascii_lowercase());
    }
    for (synonym, usual) in SYNONYMS {
        assert!(names.contains(usual) && names.insert(synonym), "{synonym}");
    }
    for alias in &ALIASES {
        let reach = Setting::find(alias.of).map(|setting| setting.reach);
        assert!(matches!(reach, Some(Mutability::Live | Mutability::Restart)), "{}", alias.name);
    }
}

#[test]
fn every_default_can_be_written_and_read() {
    let default = Config::default();
    for setting in SETTINGS.iter().filter(|setting| setting.reach != Mutability::FileOnly) {
        let mut config = Config::default();
        (setting.parse)(&mut config, &(setting.show)(&default), setting.bounds)
            .unwrap_or_else(|refusal| panic!("{}: {refusal:?}", setting.name));
        assert_eq!(differing(&default, &config), Vec::<&str>::new(), "{}", setting.name);
    }
}

#[test]
fn bounds_hold_and_are_reported() {
    for setting in SETTINGS {
        let Some(Bounds { least, most }) = setting.bounds else { continue };
        let mut config = Config::default();
        let written = |number: i64| {
            // Durations need a unit, whereas sizes and counts can be plain numbers.
            if setting.shape == <TimeSpan as SettingType>::SHAPE {
                format!("{number}ms")
            } else {
                number.to_string()
            }
        };
        let mut take = |number: i64| {
            (setting.parse)(&mut config, &written(number), Some(Bounds { least, most }))
        };
        assert_eq!(take(least), Ok(()), "{}", setting.name);
        assert_eq!(take(most), Ok(()), "{}", setting.name);
        assert!(take(least - 1).is_err(), "{}", setting.name);
        if most < i64::MAX {
            assert!(take(most + 1).is_err(), "{}", setting.name);
        }
    }
}

#[test]
fn the_store_has_the_defaults_of_the_engine() {
    let ours = format!("{:?}", Config::default().store_options());
    assert_eq!(ours, format!("{:?}", Options::default()));
}

#[test]
fn the_store_has_the_bounds_of_the_engine() {
    type Amend = fn(&mut Config, u64);
    let amends: [(&str, Amend); 4] = [
        ("segment-size", |config, number| config.segment_size = Bytes(number)),
        ("compaction-trigger", |config, number| {
            config.compaction_trigger = u8::try_from(number).unwrap();
        }),
        ("compaction-budget", |config, number| config.compaction_budget = Bytes(number)),
        ("checkpoint-interval", |config, number| config.checkpoint_interval = Bytes(number)),
    ];
    for (name, amend) in amends {
        let bounds = Setting::find(name).and_then(|setting| setting.bounds).unwrap();
        let valid = |number: i64| {
            let mut config = Config::default();
            amend(&mut config, u64::try_from(number).unwrap());
            config.store_options().validate().is_ok()
        };
        assert!(valid(bounds.least) && valid(bounds.most), "{name}");
        assert!(bounds.least == 0 || !valid(bounds.least - 1), "{name}");
        assert!(bounds.most == i64::MAX || !valid(bounds.most + 1), "{name}");
    }
    let config =
        Config { durability: Durability::Interval(Duration::from_millis(7)), ..Config::default() };
    assert!(format!("{:?}", config.store_options()).contains("Interval(7ms)"));
}

/// A node with lower size limits than the others must still be able to replicate their writes.
#[test]
fn client_size_limits_do_not_apply_to_the_store() {
    let key = Bytes(10);
    let value = Bytes(100);
    let strict = Config { max_key_length: key, max_value_length: value, ..Config::default() };
    assert_eq!(format!("{:?}", strict.store_options()), format!("{:?}", Options::default()));
}

#[test]
fn secrets_do_not_show_themselves() {
    let config = Config { requirepass: Secret::new("hunter2"), ..Config::default() };
    let shown = format!("{config:?}");
    assert!(!shown.contains("hunter2") && shown.contains("***"), "{shown}");
    assert_eq!(config.requirepass.reveal(), Some("hunter2"));
    assert_eq!(Config::default().requirepass.reveal(), None);
}

#[test]
fn flags_have_help_text_and_defaults() {
    let flags: Vec<_> = flags().collect();
    let find = |name: &str| flags.iter().find(|flag| flag.name == name);
    let maxclients = find("maxclients").unwrap();
    assert_eq!(maxclients.help, "Maximum number of clients");
    assert_eq!(maxclients.allowed, "whole number (clients), 1 to 1000000");
    assert_eq!(maxclients.variable, "ARYAVARTH_MAXCLIENTS");
    assert_eq!(maxclients.default, "10000");
    assert_eq!(maxclients.heading, "Network");
    assert_eq!(find("proto-max-bulk-len").unwrap().allowed, "size, 1mb to 2gb");
    let slow = find("slowlog-log-slower-than").unwrap();
    assert_eq!(slow.allowed, "whole number (microseconds), at least -1");
    assert_eq!(find("proto-max-bulk-len").unwrap().default, "512mb");
    assert_eq!(find("log-level").unwrap().allowed, "error, warn, info, debug, trace");
    assert_eq!(find("bind").unwrap().default, "127.0.0.1 -::1");
    assert_eq!(find("protected-mode").unwrap().default, "yes");
    assert_eq!(find("requirepass").unwrap().default, "");
    assert!(find("user").is_none());
}

#[test]
fn the_error_of_each_setting_shows_a_value() {
    for setting in SETTINGS.iter().filter(|setting| setting.reach != Mutability::FileOnly) {
        let is_any_text = setting.shape == <String as SettingType>::SHAPE;
        let is_in_shape = !setting.choices.is_empty() || setting.shape.contains("such as");
        assert!(is_any_text || is_in_shape || !setting.examples().is_empty(), "{}", setting.name);
    }
}
