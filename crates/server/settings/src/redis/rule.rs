//! Validates the values of Redis options and normalizes them for `CONFIG GET`.

use super::super::kind::{parse_integer, within};
use super::super::refusal::Refusal;
use super::super::setting::Bounds;
use super::super::units::parse_size;

/// Describes the values that a Redis option accepts.
#[derive(Clone, Copy, Debug)]
pub enum Rule {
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

impl Rule {
    /// Returns whether the option takes several arguments in a configuration file.
    pub fn takes_several(self) -> bool {
        matches!(self, Rule::Words(_) | Rule::Scores)
    }

    /// Validates `text` and returns it in the normalized form that `CONFIG GET` reports.
    pub fn parse(self, text: &str) -> Result<String, Refusal> {
        match self {
            Rule::Switch => word(text, &["yes", "no"]).ok_or(Refusal::NotYesOrNo),
            Rule::Whole(least, most) => {
                parse_integer(text, Some(Bounds { least, most })).map(|number| number.to_string())
            }
            Rule::Near(least, most) => {
                let number = parse_integer(text, Some(Bounds { least: 0, most: i32::MAX.into() }))?;
                Ok(number.clamp(least, most).to_string())
            }
            Rule::Size(least, most) => {
                let size = parse_size(text).and_then(|size| i64::try_from(size).ok());
                let bounds = Some(Bounds { least, most });
                within(size.ok_or(Refusal::NotMemory)?, bounds, |bound| bound.to_string())
                    .map(|size| size.to_string())
            }
            Rule::Word(words) => word(text, words).ok_or(Refusal::NotOneOf(words)),
            Rule::Words(words) => {
                let found = text.split_whitespace().map(|given| word(given, words));
                let found = found.collect::<Option<Vec<_>>>().filter(|found| !found.is_empty());
                found.map(|found| found.join(" ")).ok_or(Refusal::NotOneOf(words))
            }
            Rule::Text => Ok(text.to_owned()),
            Rule::Scores => scores(text),
        }
    }
}

fn word(text: &str, words: &[&str]) -> Option<String> {
    let found = words.iter().find(|word| word.eq_ignore_ascii_case(text));
    found.map(|word| (*word).to_owned())
}

fn scores(text: &str) -> Result<String, Refusal> {
    let numbers: Vec<&str> = text.split_whitespace().collect();
    if numbers.len() != 3 {
        return Err(Refusal::other("wrong number of arguments"));
    }
    let is_valid =
        |number: &&str| number.parse::<i64>().is_ok_and(|number| (-2000..=2000).contains(&number));
    if !numbers.iter().all(is_valid) {
        return Err(Refusal::other(
            "Invalid oom-score-adj-values, elements must be between -2000 and 2000.",
        ));
    }
    Ok(numbers.join(" "))
}
