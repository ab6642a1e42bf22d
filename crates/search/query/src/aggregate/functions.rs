//! The built-in functions of aggregation expressions. Most return null if an argument has the wrong
//! type.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use aryavarth_types::geo::Point;

use super::expression::{Expression, bool_to_value};
use super::time;
use crate::budget::SearchBudget;
use crate::document::parse_point;
use crate::error::{Result, check_limit, invalid_request, sanitize_for_error};
use crate::row::{Row, Value};
use crate::text::lower_case;

/// Maximum total size of a function call's arguments, in bytes. No function returns much more than
/// this.
const MAX_BYTES: usize = 16 << 20;
/// Maximum number of parts that `split` returns, as in Redis.
const MAX_PARTS: usize = 1024;

pub(super) type Arguments<'a> = &'a [Cow<'a, Value>];
type Body = fn(Arguments<'_>) -> Option<Value>;

#[derive(Clone, Copy, Debug)]
pub struct Function(Body);

/// The table of built-in functions, each with its name, allowed number of arguments and
/// implementation.
const FUNCTIONS: &[(&str, RangeInclusive<usize>, Body)] = &[
    ("exists", 1..=1, |it| Some(bool_to_value(*it[0].as_operand() != Value::Null))),
    ("case", 3..=3, |it| Some(it[if it[0].is_truthy() { 1 } else { 2 }].clone().into_owned())),
    ("abs", 1..=1, |it| math(it, f64::abs)),
    ("ceil", 1..=1, |it| math(it, f64::ceil)),
    ("floor", 1..=1, |it| math(it, f64::floor)),
    ("log", 1..=1, |it| math(it, f64::ln)),
    ("log2", 1..=1, |it| math(it, f64::log2)),
    ("exp", 1..=1, |it| math(it, f64::exp)),
    ("sqrt", 1..=1, |it| math(it, f64::sqrt)),
    ("to_number", 1..=1, |it| it[0].to_number().map(Value::Number)),
    ("to_str", 1..=1, |it| Some(Value::Text(it[0].to_text()?.into_owned()))),
    ("lower", 1..=1, |it| Some(Value::Text(lower_case(it[0].to_text()?.into_owned())))),
    ("upper", 1..=1, |it| {
        Some(Value::Text(String::from_utf8_lossy(&it[0].to_text()?).to_uppercase().into()))
    }),
    ("strlen", 1..=1, |it| Some(Value::Number(it[0].to_text()?.len() as f64))),
    ("startswith", 2..=2, |it| {
        Some(bool_to_value(it[0].to_text()?.starts_with(&it[1].to_text()?)))
    }),
    ("contains", 2..=2, contains),
    ("substr", 3..=3, substring),
    ("format", 1..=usize::MAX, format),
    ("split", 1..=3, split),
    ("geodistance", 2..=4, geo_distance),
    ("timefmt", 1..=2, time::format_timestamp),
    ("parsetime", 2..=2, time::parse),
    ("minute", 1..=1, |it| time::round_down(it, 60)),
    ("hour", 1..=1, |it| time::round_down(it, 3600)),
    ("day", 1..=1, |it| time::round_down(it, 86_400)),
    ("month", 1..=1, time::start_of_month),
    ("dayofweek", 1..=1, time::day_of_week),
    ("dayofmonth", 1..=1, time::day_of_month),
    ("dayofyear", 1..=1, time::day_of_year),
    ("monthofyear", 1..=1, time::month_of_year),
    ("year", 1..=1, time::year),
];

impl Function {
    pub fn find(name: &[u8], argument_count: usize, offset: usize) -> Result<Function> {
        let found =
            FUNCTIONS.iter().find(|(known, ..)| known.as_bytes().eq_ignore_ascii_case(name));
        let why = match found {
            Some((_, arity, body)) if arity.contains(&argument_count) => {
                return Ok(Function(*body));
            }
            Some(_) => "Invalid number of arguments for",
            None => "Unknown function name",
        };
        Err(invalid_request(format!("{why} '{}' at offset {offset}", sanitize_for_error(name))))
    }

    pub fn call(
        self,
        arguments: &[Expression],
        row: &Row,
        memory: &dyn SearchBudget,
    ) -> Result<Value> {
        let mut values = Vec::new();
        let mut bytes = 0;
        for argument in arguments {
            let value = argument.evaluate_borrowed(row, memory)?;
            bytes += value.memory_usage();
            check_limit(bytes, MAX_BYTES, "bytes in the arguments of a function")?;
            values.push(value);
        }
        // Charge in proportion to the argument size, because some functions examine every
        // character.
        memory.spend(1 + bytes / 32)?;
        Ok((self.0)(&values).unwrap_or_default())
    }
}

fn math(arguments: Arguments<'_>, function: fn(f64) -> f64) -> Option<Value> {
    Some(Value::Number(arguments[0].to_number().map_or(f64::NAN, function)))
}

/// Returns how many times the second argument occurs in the first.
fn contains(arguments: Arguments<'_>) -> Option<Value> {
    let text = arguments[0].to_text()?;
    let part = arguments[1].to_text()?;
    let count = String::from_utf8_lossy(&text).matches(&*String::from_utf8_lossy(&part)).count();
    Some(Value::Number(count as f64))
}

/// Implements `substr(text, offset, length)`. A negative offset or length counts from the end.
fn substring(arguments: Arguments<'_>) -> Option<Value> {
    let text = arguments[0].to_text()?;
    let from_end = |number: f64, length: usize| match number < 0.0 {
        true => length.saturating_sub(-number as usize),
        false => length.min(number as usize),
    };
    let rest = &text[from_end(arguments[1].to_number()?, text.len())..];
    Some(Value::Text(rest[..from_end(arguments[2].to_number()?, rest.len())].to_vec()))
}

/// Implements `format`, which replaces each `%s` in the pattern with the next argument.
fn format(arguments: Arguments<'_>) -> Option<Value> {
    let pattern = arguments[0].to_text()?;
    let mut values = arguments[1..].iter();
    let mut text = Vec::new();
    let mut bytes = pattern.iter();
    while let Some(byte) = bytes.next() {
        match (byte, if *byte == b'%' { bytes.next() } else { None }) {
            (b'%', Some(b's')) => {
                text.extend(values.next()?.to_text().as_deref().unwrap_or(b"(null)"))
            }
            (b'%', Some(b'%')) => text.push(b'%'),
            (b'%', _) => return None,
            _ => text.push(*byte),
        }
    }
    Some(Value::Text(text))
}

/// Implements `split(text, separators, strip)`, which splits the text and trims the `strip`
/// characters from each part.
fn split(arguments: Arguments<'_>) -> Option<Value> {
    let set = |place: usize, default: &'static [u8]| {
        let bytes = arguments.get(place).map_or(Some(default.into()), |it| it.to_text())?;
        let mut set = [false; 256];
        bytes.iter().for_each(|byte| set[usize::from(*byte)] = true);
        Some(move |byte: &u8| set[usize::from(*byte)])
    };
    let text = arguments[0].to_text()?;
    let is_separator = set(1, b",")?;
    let is_stripped = set(2, b" ")?;
    let parts = text.split(is_separator).filter_map(|part| {
        let first = part.iter().position(|byte| !is_stripped(byte))?;
        let last = part.iter().rposition(|byte| !is_stripped(byte))?;
        Some(Value::Text(part[first..=last].to_vec()))
    });
    Some(Value::List(parts.take(MAX_PARTS).collect()))
}

/// Returns the distance between two points in meters, rounded to centimeters. Each point is a
/// `longitude,latitude` string or a pair of numbers.
fn geo_distance(arguments: Arguments<'_>) -> Option<Value> {
    let mut values = arguments.iter();
    let mut place = || match values.next()?.as_operand() {
        Value::Number(longitude) => Point::new(*longitude, values.next()?.to_number()?),
        other => parse_point(&other.to_text()?).ok(),
    };
    let meters = place().zip(place()).map_or(f64::NAN, |(one, other)| one.distance(other));
    Some(Value::Number((meters * 100.0).round() / 100.0))
}
