//! Reads the arguments of a command in order.

use std::str::FromStr;

use aryavarth_resp::Args;

use crate::error::{Result, SearchError, invalid_request, sanitize_for_error};

#[derive(Clone, Copy)]
pub(crate) struct ArgumentReader<'a>(pub Args<'a>);

impl<'a> ArgumentReader<'a> {
    pub fn peek(&self) -> Option<&'a [u8]> {
        self.0.get(0)
    }

    pub fn next(&mut self) -> Option<&'a [u8]> {
        let word = self.peek()?;
        self.0 = self.0.starting_at(1);
        Some(word)
    }

    /// Consumes the next argument and returns it in uppercase.
    pub fn next_keyword(&mut self) -> Option<String> {
        self.next().map(|word| sanitize_for_error(word).to_ascii_uppercase())
    }

    /// Consumes the next argument if it equals `keyword`, and returns whether it did.
    pub fn consume_keyword(&mut self, keyword: &str) -> bool {
        self.0.matches_keyword(0, keyword) && self.next().is_some()
    }

    /// Consumes the value of `option`, failing if no argument is left.
    pub fn next_value(&mut self, option: &str) -> Result<&'a [u8]> {
        self.next()
            .ok_or_else(|| bad_arguments_error(option, "Expected an argument, but none provided"))
    }

    pub fn next_number<T: FromStr>(&mut self, option: &str) -> Result<T> {
        let word = self.next_value(option)?;
        parse(word).ok_or_else(|| {
            bad_arguments_error(option, "Could not convert argument to expected type")
        })
    }

    /// Consumes a count followed by that many arguments, and returns a reader over them.
    pub fn next_counted_list(&mut self, option: &str) -> Result<ArgumentReader<'a>> {
        let count: usize = self.next_number(option)?;
        if count > self.0.len() {
            return Err(bad_arguments_error(option, "Expected an argument, but none provided"));
        }
        let (list, rest) = self.0.split_at(count);
        self.0 = rest;
        Ok(ArgumentReader(list))
    }
}

pub(crate) fn bad_arguments_error(option: &str, why: &str) -> SearchError {
    invalid_request(format!("Bad arguments for {option}: {why}"))
}

pub(crate) fn parse<T: FromStr>(word: &[u8]) -> Option<T> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// Parses a floating-point number. Infinities are accepted, NaN is rejected, and negative zero
/// becomes zero.
pub(crate) fn parse_number(word: &[u8]) -> Option<f64> {
    parse::<f64>(word.trim_ascii()).filter(|number| !number.is_nan()).map(|number| number + 0.0)
}
