//! The date and time functions of expressions. They operate on Unix timestamps in seconds, in UTC.

use std::fmt::Write;

use chrono::{DateTime, Datelike, NaiveDate, NaiveDateTime, NaiveTime, Utc};

use super::functions::Arguments;
use crate::row::Value;

/// Maximum length of a `strftime` format string, in bytes.
const LONGEST_FORMAT: usize = 1024;

fn time(arguments: Arguments<'_>) -> Option<DateTime<Utc>> {
    DateTime::from_timestamp(arguments[0].to_number().filter(|it| *it >= 0.0)? as i64, 0)
}

fn seconds(time: NaiveDateTime) -> Value {
    Value::Number(time.and_utc().timestamp() as f64)
}

pub(super) fn format_timestamp(arguments: Arguments<'_>) -> Option<Value> {
    let pattern = arguments.get(1).map_or(Some(b"%FT%TZ".into()), |pattern| pattern.to_text())?;
    let pattern = str::from_utf8(&pattern).ok().filter(|it| it.len() <= LONGEST_FORMAT)?;
    let mut text = String::new();
    write!(text, "{}", time(arguments)?.format(pattern)).ok()?;
    Some(Value::Text(text.into()))
}

pub(super) fn parse(arguments: Arguments<'_>) -> Option<Value> {
    let text = arguments[0].to_text()?;
    let pattern = arguments[1].to_text()?;
    let text = str::from_utf8(&text).ok()?;
    let pattern = str::from_utf8(&pattern).ok()?;
    let midnight = |_| NaiveDate::parse_from_str(text, pattern).map(NaiveDateTime::from);
    NaiveDateTime::parse_from_str(text, pattern).or_else(midnight).ok().map(seconds)
}

/// Rounds a timestamp down to a multiple of `interval_seconds` seconds.
pub(super) fn round_down(arguments: Arguments<'_>, interval_seconds: i64) -> Option<Value> {
    Some(Value::Number((time(arguments)?.timestamp() / interval_seconds * interval_seconds) as f64))
}

/// Rounds a timestamp down to the start of its month.
pub(super) fn start_of_month(arguments: Arguments<'_>) -> Option<Value> {
    Some(seconds(time(arguments)?.date_naive().with_day(1)?.and_time(NaiveTime::MIN)))
}

/// Returns the day of the week, where Sunday is 0.
pub(super) fn day_of_week(arguments: Arguments<'_>) -> Option<Value> {
    Some(Value::Number(time(arguments)?.weekday().num_days_from_sunday().into()))
}

pub(super) fn day_of_month(arguments: Arguments<'_>) -> Option<Value> {
    Some(Value::Number(time(arguments)?.day().into()))
}

/// Returns the day of the year, where January 1 is 0.
pub(super) fn day_of_year(arguments: Arguments<'_>) -> Option<Value> {
    Some(Value::Number(time(arguments)?.ordinal0().into()))
}

/// Returns the month of the year, where January is 0.
pub(super) fn month_of_year(arguments: Arguments<'_>) -> Option<Value> {
    Some(Value::Number(time(arguments)?.month0().into()))
}

pub(super) fn year(arguments: Arguments<'_>) -> Option<Value> {
    Some(Value::Number(time(arguments)?.year().into()))
}
