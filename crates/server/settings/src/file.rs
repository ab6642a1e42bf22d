//! Parses the configuration file, which is flat TOML without tables.

use std::path::PathBuf;

use toml::de::{DeTable, DeValue};

use super::error::{Place, Problem};
use super::kind::Written;
use super::redis::{self, RedisOption};
use super::setting::{Section, Setting, unknown};
use super::table::Config;

/// The contents of a configuration file, together with its path for error messages.
#[derive(Clone, Debug)]
pub struct Source {
    path: PathBuf,
    text: String,
}

impl Source {
    pub fn new(path: PathBuf, text: String) -> Source {
        Source { path, text }
    }

    /// Decodes the contents of a file. Fails if they are not valid UTF-8.
    pub fn from_bytes(path: PathBuf, bytes: Vec<u8>) -> Result<Source, Problem> {
        match String::from_utf8(bytes) {
            Ok(text) => Ok(Source { path, text }),
            Err(error) => {
                let good = &error.as_bytes()[..error.utf8_error().valid_up_to()];
                let text = String::from_utf8_lossy(good).into_owned();
                let place = Source { path, text }.place(good.len());
                let what = "the bytes here are not UTF-8".to_owned();
                Err(Problem { place, setting: None, what, advice: None })
            }
        }
    }

    /// Converts a byte offset in the file to a line and column.
    pub fn place(&self, offset: usize) -> Place {
        let before = self.text.get(..offset).unwrap_or(&self.text);
        let line_starts = before.rfind('\n').map_or(0, |newline| newline + 1);
        Place::File {
            path: self.path.clone(),
            line: before.matches('\n').count() + 1,
            column: before[line_starts..].chars().count() + 1,
        }
    }

    /// Applies every valid setting in the file to `config`, and returns the problems with the
    /// others.
    pub fn read_into(&self, config: &mut Config) -> Vec<Problem> {
        let (good, mut problems) = self.syntax();
        let Ok(table) = DeTable::parse(&good) else { return problems };
        for (key, value) in table.get_ref() {
            let place = self.place(key.span().start);
            let at_value = self.place(value.span().start);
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
        place: Place,
        at_value: Place,
    ) -> Result<(), Problem> {
        // Names must be in lower case, so that there is one way to write each.
        let found = Setting::find(name).filter(|setting| setting.name == name);
        let Some(setting) = found else {
            if let Some(option) = redis::option(name).filter(|option| option.name == name) {
                return take_option(config, option, value, at_value);
            }
            return Err(match value {
                DeValue::Table(_) => flat(place, name),
                _ => unknown(place, name, |setting| setting.name.to_owned()),
            });
        };
        let taken = match (setting.section, as_text(value)) {
            // Also accept quoted values such as `repl-timeout = "30"`. Existing files write these
            // settings that way, like the Redis options that have no effect.
            (Section::Replication | Section::Compatibility, Some(text)) => {
                (setting.parse)(config, &text, setting.bounds)
            }
            _ => (setting.read)(config, Written { value, source: self }, setting.bounds),
        };
        match taken {
            Ok(()) => {
                config.origins.note(setting.name, place);
                Ok(())
            }
            Err(refusal) => {
                let number = value.as_integer().map(ToString::to_string);
                let shown = value.as_str().or(number.as_deref());
                Err(setting.problem(at_value, shown, &refusal))
            }
        }
    }

    /// Returns the text with invalid TOML lines blanked out, which preserves all other positions,
    /// and the errors for those lines. The parser stops at some errors, so it is rerun until it
    /// finds no more.
    fn syntax(&self) -> (String, Vec<Problem>) {
        // Bound the number of rounds, because each one parses the whole file.
        const ROUNDS: usize = 64;
        let mut text = self.text.clone();
        let mut problems: Vec<Problem> = Vec::new();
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

    fn no_toml(&self, offset: usize, what: String) -> Problem {
        let advice = Some("the file is TOML, such as `maxclients = 100`".to_owned());
        Problem { place: self.place(offset), setting: None, what, advice }
    }
}

/// Validates and stores a Redis option that has no equivalent setting.
fn take_option(
    config: &mut Config,
    option: &RedisOption,
    value: &DeValue<'_>,
    place: Place,
) -> Result<(), Problem> {
    let text = as_text(value).unwrap_or_else(|| "?".to_owned());
    let value = option.rule.parse(&text).map_err(|refusal| {
        let setting = Some(option.name.to_owned());
        let advice =
            (!option.default.is_empty()).then(|| format!("for example {}", option.default));
        Problem { place: place.clone(), setting, what: refusal.for_client(), advice }
    })?;
    config.origins.note(option.name, place);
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
fn position(place: &Place) -> (usize, usize) {
    match place {
        Place::File { line, column, .. } => (*line, *column),
        _ => (0, 0),
    }
}

/// Builds the error for a TOML table, which the configuration file does not allow.
fn flat(place: Place, name: &str) -> Problem {
    Problem {
        place,
        setting: None,
        what: format!("`{name}` is a table"),
        advice: Some("write the settings without tables, such as `port = 6379`".to_owned()),
    }
}
