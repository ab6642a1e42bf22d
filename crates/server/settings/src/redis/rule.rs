//! Validates the values of Redis options and normalizes them for `CONFIG GET`.

use super::super::kind::{check_bounds, parse_integer};
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;
use super::super::units::parse_size;

/// Describes the values that a Redis option accepts.
#[derive(Clone, Copy, Debug)]
pub enum ValueRule {
    Switch,
    /// An integer within inclusive bounds.
    Whole(i64, i64),
    /// An integer that is clamped to the bounds if it is out of range.
    Near(i64, i64),
    /// A size in bytes within inclusive bounds.
    Size(i64, i64),
    /// Exactly one of the listed keywords.
    Word(&'static [&'static str]),
    /// One or more of the listed keywords.
    Words(&'static [&'static str]),
    Text,
    /// Three OOM score adjustments, each from -2000 to 2000.
    Scores,
}

impl ValueRule {
    /// Returns whether the option takes several arguments in a configuration file.
    pub fn takes_multiple_values(self) -> bool {
        matches!(self, ValueRule::Words(_) | ValueRule::Scores)
    }

    /// Validates `text` and returns it in the normalized form that `CONFIG GET` reports.
    pub fn parse(self, text: &str) -> Result<String, InvalidValue> {
        match self {
            ValueRule::Switch => word(text, &["yes", "no"]).ok_or(InvalidValue::NotYesOrNo),
            ValueRule::Whole(least, most) => {
                parse_integer(text, Some(Bounds { least, most })).map(|number| number.to_string())
            }
            ValueRule::Near(least, most) => {
                let number = parse_integer(text, Some(Bounds { least: 0, most: i32::MAX.into() }))?;
                Ok(number.clamp(least, most).to_string())
            }
            ValueRule::Size(least, most) => {
                let size = parse_size(text).and_then(|size| i64::try_from(size).ok());
                let bounds = Some(Bounds { least, most });
                check_bounds(size.ok_or(InvalidValue::NotMemory)?, bounds, |bound| {
                    bound.to_string()
                })
                .map(|size| size.to_string())
            }
            ValueRule::Word(words) => word(text, words).ok_or(InvalidValue::NotOneOf(words)),
            ValueRule::Words(words) => {
                let found = text.split_whitespace().map(|given| word(given, words));
                let found = found.collect::<Option<Vec<_>>>().filter(|found| !found.is_empty());
                found.map(|found| found.join(" ")).ok_or(InvalidValue::NotOneOf(words))
            }
            ValueRule::Text => Ok(text.to_owned()),
            ValueRule::Scores => scores(text),
        }
    }
}

fn word(text: &str, words: &[&str]) -> Option<String> {
    let found = words.iter().find(|word| word.eq_ignore_ascii_case(text));
    found.map(|word| (*word).to_owned())
}

fn scores(text: &str) -> Result<String, InvalidValue> {
    let numbers: Vec<&str> = text.split_whitespace().collect();
    if numbers.len() != 3 {
        return Err(InvalidValue::other("wrong number of arguments"));
    }
    let is_valid =
        |number: &&str| number.parse::<i64>().is_ok_and(|number| (-2000..=2000).contains(&number));
    if !numbers.iter().all(is_valid) {
        return Err(InvalidValue::other(
            "Invalid oom-score-adj-values, elements must be between -2000 and 2000.",
        ));
    }
    Ok(numbers.join(" "))
}
