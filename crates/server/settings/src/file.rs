//! Parses the configuration file, which is flat TOML without tables.

use std::path::PathBuf;

use toml::de::{DeTable, DeValue};

use super::error::{ConfigProblem, SettingOrigin};
use super::kind::TomlValue;
use super::redis::{self, RedisOption};
use super::setting::{Section, Setting, unknown_setting_error};
use super::table::Config;

/// The contents of a configuration file, together with its path for error messages.
#[derive(Clone, Debug)]
pub struct ConfigFileText {
    path: PathBuf,
    text: String,
}

impl ConfigFileText {
    pub fn new(path: PathBuf, text: String) -> ConfigFileText {
        ConfigFileText { path, text }
    }

    /// Decodes the contents of a file. Fails if they are not valid UTF-8.
    pub fn from_bytes(path: PathBuf, bytes: Vec<u8>) -> Result<ConfigFileText, ConfigProblem> {
        match String::from_utf8(bytes) {
            Ok(text) => Ok(ConfigFileText { path, text }),
            Err(error) => {
                let good = &error.as_bytes()[..error.utf8_error().valid_up_to()];
                let text = String::from_utf8_lossy(good).into_owned();
                let place = ConfigFileText { path, text }.location_at(good.len());
                let what = "the bytes here are not UTF-8".to_owned();
                Err(ConfigProblem { place, setting: None, what, advice: None })
            }
        }
    }

    /// Converts a byte offset in the file to a line and column.
    pub fn location_at(&self, offset: usize) -> SettingOrigin {
        let before = self.text.get(..offset).unwrap_or(&self.text);
        let line_starts = before.rfind('\n').map_or(0, |newline| newline + 1);
        SettingOrigin::File {
            path: self.path.clone(),
            line: before.matches('\n').count() + 1,
            column: before[line_starts..].chars().count() + 1,
        }
    }

    /// Applies every valid setting in the file to `config`, and returns the problems with the
    /// others.
    pub fn read_into(&self, config: &mut Config) -> Vec<ConfigProblem> {
        let (good, mut problems) = self.syntax();
        let Ok(table) = DeTable::parse(&good) else { return problems };
        for (key, value) in table.get_ref() {
            let place = self.location_at(key.span().start);
            let at_value = self.location_at(value.span().start);
            let taken = self.take(config, key.get_ref(), value.get_ref(), place, at_value);
            problems.extend(taken.err());
        }
        problems.sort_by_key(|problem| position(&problem.place));
        problems
    }

    fn take(
        &self,
        config: &mut Config,
        name: &str,
        value: &DeValue<'_>,
        place: SettingOrigin,
        at_value: SettingOrigin,
    ) -> Result<(), ConfigProblem> {
        // Names must be in lower case, so that there is one way to write each.
        let found = Setting::find(name).filter(|setting| setting.name == name);
        let Some(setting) = found else {
            if let Some(option) = redis::find_option(name).filter(|option| option.name == name) {
                return take_option(config, option, value, at_value);
            }
            return Err(match value {
                DeValue::Table(_) => flat(place, name),
                _ => unknown_setting_error(place, name, |setting| setting.name.to_owned()),
            });
        };
        let taken = match (setting.section, as_text(value)) {
            // Also accept quoted numbers, such as `repl-timeout = "30"`, because existing
            // configuration files write these settings as strings.
            (Section::Replication | Section::Compatibility, Some(text)) => {
                (setting.parse)(config, &text, setting.bounds)
            }
            _ => (setting.read)(config, TomlValue { value, source: self }, setting.bounds),
        };
        match taken {
            Ok(()) => {
                config.origins.record(setting.name, place);
                Ok(())
            }
            Err(refusal) => {
                let number = value.as_integer().map(ToString::to_string);
                let shown = value.as_str().or(number.as_deref());
                Err(setting.invalid_value_error(at_value, shown, &refusal))
            }
        }
    }

    /// Returns a cleaned copy of the file's text and the file's TOML syntax errors. In the copy,
    /// invalid lines are replaced by spaces, so that the offsets of the other lines are unchanged.
    /// The parser stops at some errors, so it is rerun until it finds no more.
    fn syntax(&self) -> (String, Vec<ConfigProblem>) {
        // Bound the number of rounds, because each one parses the whole file.
        const ROUNDS: usize = 64;
        let mut text = self.text.clone();
        let mut problems: Vec<ConfigProblem> = Vec::new();
        for _ in 0..ROUNDS {
            let (_, errors) = DeTable::parse_recoverable(&text);
            let messages: Vec<(usize, String)> = errors
                .iter()
                .map(|error| {
                    (error.span().map_or(0, |span| span.start), error.message().to_owned())
                })
                .collect();
            let mut is_shorter = false;
            for (offset, what) in messages {
                // Report only the first error on each line, because it may cause further ones.
                let is_new = blank(&mut text, offset);
                is_shorter |= is_new;
                if is_new || problems.is_empty() {
                    problems.push(self.no_toml(offset, what));
                }
            }
            if !is_shorter {
                break;
            }
        }
        (text, problems)
    }

    fn no_toml(&self, offset: usize, what: String) -> ConfigProblem {
        let advice = Some("the file is TOML, such as `maxclients = 100`".to_owned());
        ConfigProblem { place: self.location_at(offset), setting: None, what, advice }
    }
}

/// Validates and stores a Redis option that has no equivalent setting.
fn take_option(
    config: &mut Config,
    option: &RedisOption,
    value: &DeValue<'_>,
    place: SettingOrigin,
) -> Result<(), ConfigProblem> {
    let text = as_text(value).unwrap_or_else(|| "?".to_owned());
    let value = option.rule.parse(&text).map_err(|refusal| {
        let setting = Some(option.name.to_owned());
        let advice =
            (!option.default.is_empty()).then(|| format!("for example {}", option.default));
        ConfigProblem { place: place.clone(), setting, what: refusal.client_message(), advice }
    })?;
    config.origins.record(option.name, place);
    config.redis.set(option, value);
    Ok(())
}

/// Converts a TOML string, integer or boolean to Redis notation.
fn as_text(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(number.to_string()),
        DeValue::Boolean(true) => Some("yes".to_owned()),
        DeValue::Boolean(false) => Some("no".to_owned()),
        _ => None,
    }
}

/// Overwrites the line that contains `offset` with spaces. Returns `false` if it was already blank.
fn blank(text: &mut String, offset: usize) -> bool {
    let offset = offset.min(text.len());
    let start = text.as_bytes()[..offset].iter().rposition(|byte| *byte == b'\n');
    let start = start.map_or(0, |newline| newline + 1);
    let end = text[start..].find('\n').map_or(text.len(), |length| start + length);
    let has_more = !text[start..end].trim().is_empty();
    text.replace_range(start..end, &" ".repeat(end - start));
    has_more
}

/// Returns the line and column of a location, for sorting errors.
fn position(place: &SettingOrigin) -> (usize, usize) {
    match place {
        SettingOrigin::File { line, column, .. } => (*line, *column),
        _ => (0, 0),
    }
}

/// Builds the error for a TOML table, which the configuration file does not allow.
fn flat(place: SettingOrigin, name: &str) -> ConfigProblem {
    ConfigProblem {
        place,
        setting: None,
        what: format!("`{name}` is a table"),
        advice: Some("write the settings without tables, such as `port = 6379`".to_owned()),
    }
}
