//! The query scanner, which reads operators, words, quoted strings and parameters.

use std::collections::HashMap;

use crate::error::{Result, SearchError, check_limit, invalid_request, sanitize_for_error};
use crate::text::{self, is_word_byte};

/// Maximum length in bytes of a parameter used as a number or name inside brackets. It is limited
/// because every use parses it again.
const LONGEST_ARGUMENT: usize = 1024;

pub(super) struct Scanner<'a> {
    pub text: &'a [u8],
    pub at: usize,
    pub parameters: &'a HashMap<&'a [u8], &'a [u8]>,
}

impl<'a> Scanner<'a> {
    pub fn remaining_input(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    pub fn syntax_error(&self) -> SearchError {
        SearchError::syntax(self.text, self.at)
    }

    pub fn consume_while(&mut self, predicate: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = self.remaining_input();
        let length = rest.iter().take_while(|byte| predicate(**byte)).count();
        self.at += length;
        &rest[..length]
    }

    /// Skips whitespace and returns the next byte without consuming it.
    pub fn peek(&mut self) -> Option<u8> {
        self.consume_while(|byte| byte.is_ascii_whitespace());
        self.remaining_input().first().copied()
    }

    /// Consumes `token` if it comes next, without skipping whitespace. The comparison is
    /// case-insensitive.
    pub fn consume_adjacent_token(&mut self, token: &str) -> bool {
        let start = self.remaining_input().get(..token.len());
        let is_next = start.is_some_and(|start| start.eq_ignore_ascii_case(token.as_bytes()));
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    pub fn consume_token(&mut self, token: &str) -> bool {
        self.peek();
        self.consume_adjacent_token(token)
    }

    /// Consumes both tokens if they come next, and otherwise consumes nothing.
    pub fn consume_token_pair(&mut self, tokens: [&str; 2]) -> bool {
        let start = self.at;
        let are_next = tokens.iter().all(|sign| self.consume_token(sign));
        self.at = if are_next { self.at } else { start };
        are_next
    }

    pub fn expect(&mut self, token: &str) -> Result<()> {
        if self.consume_token(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    pub fn read_escaped_while(&mut self, predicate: impl Fn(u8) -> bool) -> Vec<u8> {
        let (word, length) = text::read_escaped(self.remaining_input(), predicate);
        self.at += length;
        word
    }

    pub fn read_word(&mut self) -> Vec<u8> {
        self.read_escaped_while(is_word_byte)
    }

    pub fn is_at_word(&self) -> bool {
        match *self.remaining_input() {
            [b'\\', sign, ..] => !sign.is_ascii_alphanumeric(),
            [byte, ..] => is_word_byte(byte),
            [] => false,
        }
    }

    /// Reads up to the closing quote and returns the enclosed text, with its backslash escapes
    /// intact.
    pub fn read_until_quote(&mut self, quote: u8) -> Result<&'a [u8]> {
        let rest = self.remaining_input();
        let mut length = 0;
        while *rest.get(length).ok_or_else(|| self.syntax_error())? != quote {
            length += if rest[length] == b'\\' { 2 } else { 1 };
        }
        self.at += length + 1;
        Ok(&rest[..length])
    }

    /// Reads the parameter name after a `$` and returns the parameter's value.
    pub fn read_parameter(&mut self) -> Result<&'a [u8]> {
        let name = self.consume_while(is_word_byte);
        self.lookup_parameter(name)
    }

    pub fn lookup_parameter(&self, name: &[u8]) -> Result<&'a [u8]> {
        let value = self.parameters.get(name).copied();
        value.ok_or_else(|| {
            invalid_request(format!("No such parameter `{}`", sanitize_for_error(name)))
        })
    }

    /// Reads one argument inside brackets, which is a number, a keyword or a parameter.
    pub fn read_argument(&mut self) -> Result<&'a [u8]> {
        self.consume_while(|byte| byte.is_ascii_whitespace() || byte == b',');
        if self.consume_adjacent_token("$") {
            let value = self.read_parameter()?;
            return check_limit(value.len(), LONGEST_ARGUMENT, "bytes in a number or a name")
                .map(|()| value);
        }
        let word = self.consume_while(|byte| is_word_byte(byte) || b"+-.".contains(&byte));
        if word.is_empty() { Err(self.syntax_error()) } else { Ok(word) }
    }

    /// Reads an [argument](Scanner::read_argument) and converts it with `parse`, reporting a syntax
    /// error if that fails.
    pub fn parse_argument<T>(&mut self, parse: impl FnOnce(&[u8]) -> Option<T>) -> Result<T> {
        self.peek();
        let start = self.at;
        parse(self.read_argument()?).ok_or_else(|| SearchError::syntax(self.text, start))
    }

    /// Parses an optional attribute list, `=>{$name: value; …}`. The returned names are in
    /// lowercase.
    pub fn parse_attributes(&mut self) -> Result<Vec<(String, &'a [u8])>> {
        let mut attributes = Vec::new();
        if self.consume_token_pair(["=>", "{"]) {
            while !self.consume_token("}") {
                self.expect("$")?;
                let name =
                    sanitize_for_error(self.consume_while(is_word_byte)).to_ascii_lowercase();
                self.expect(":")?;
                attributes.push((name, self.read_argument()?));
                self.consume_token(";");
            }
        }
        Ok(attributes)
    }
}

/// Removes the backslashes that escape non-alphanumeric characters.
pub(super) fn unescape(text: &[u8]) -> Vec<u8> {
    text::read_escaped(text, |_| true).0
}
