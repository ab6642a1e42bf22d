//! A recursive-descent parser for JSON paths, with the following grammar:
//!
//! ```text
//!  step        .name   .*   ..name   ..*   [selector]   .[selector]   ..[selector]
//!  selector    *   "name", …   index, …   start:end:stride   ?any
//!  any         all || all …
//!  all         test && test …
//!  test        (any)   !test   term   term operator term
//!  term        @ step …   $ step …   "string"   number   true   false   null
//! ```

use super::filter::{Filter, FilterOperand, OPERATORS};
use super::{PathStep, is_legacy_syntax};
use crate::{JsonError, Value};

/// Maximum nesting depth of filter expressions, which bounds stack usage during parsing and
/// evaluation.
const MAX_NESTED_TESTS: usize = 32;
/// Characters that terminate an unquoted member name.
const DELIMITERS: &str = ".[]()*,'\"=!<>&|?@\\";

type Parsed<T> = Result<T, JsonError>;

pub(super) fn parse(text: &str) -> Parsed<Vec<PathStep>> {
    let mut parser = Parser { text, rest: text, nested_tests: 0 };
    let mut steps = Vec::new();
    if text == "." {
        return Ok(steps);
    } else if !is_legacy_syntax(text) {
        parser.expect("$")?;
    } else if !text.starts_with(['.', '[']) {
        steps.push(parser.after_dot()?);
    }
    steps.extend(parser.steps()?);
    if parser.rest.is_empty() { Ok(steps) } else { Err(parser.error("`.`, `[` or the end")) }
}

struct Parser<'t> {
    text: &'t str,
    rest: &'t str,
    nested_tests: usize,
}

impl<'t> Parser<'t> {
    fn steps(&mut self) -> Parsed<Vec<PathStep>> {
        let mut steps = Vec::new();
        loop {
            if self.take("..") {
                steps.extend([PathStep::Descendants, self.after_dot()?]);
            } else if self.take(".") || self.rest.starts_with('[') {
                steps.push(self.after_dot()?);
            } else {
                return Ok(steps);
            }
        }
    }

    fn after_dot(&mut self) -> Parsed<PathStep> {
        if self.take("*") {
            return Ok(PathStep::Children);
        }
        if self.take("[") {
            let step = self.selector()?;
            return self.expect("]").map(|()| step);
        }
        match self.take_while(|it| !it.is_ascii_whitespace() && !DELIMITERS.contains(it)) {
            "" => Err(self.error("a name, `*` or `[`")),
            name => Ok(PathStep::Name(name.to_owned())),
        }
    }

    fn selector(&mut self) -> Parsed<PathStep> {
        if self.take("*") {
            return Ok(PathStep::Children);
        }
        if self.take("?") {
            return Ok(PathStep::Filter(Box::new(self.any()?)));
        }
        let before = self.rest;
        let start = self.integer()?;
        if self.take(":") {
            return self.slice(start);
        }
        self.rest = before;
        let parts = self.list(",", |parser| match parser.string()? {
            Some(name) => Ok(PathStep::Name(name)),
            None => parser
                .integer()?
                .map(PathStep::Index)
                .ok_or_else(|| parser.error("a name in quotes, an index, a slice, `*` or `?`")),
        })?;
        Ok(only(parts).unwrap_or_else(PathStep::Union))
    }

    fn slice(&mut self, start: Option<i64>) -> Parsed<PathStep> {
        let end = self.integer()?;
        let stride = if self.take(":") { self.integer()? } else { None };
        match usize::try_from(stride.unwrap_or(1)) {
            Ok(stride @ 1..) => Ok(PathStep::Slice { start, end, stride }),
            _ => Err(self.error("a positive step")),
        }
    }

    fn any(&mut self) -> Parsed<Filter> {
        Ok(only(self.list("||", Parser::all)?).unwrap_or_else(Filter::Any))
    }

    fn all(&mut self) -> Parsed<Filter> {
        Ok(only(self.list("&&", Parser::test)?).unwrap_or_else(Filter::All))
    }

    fn test(&mut self) -> Parsed<Filter> {
        if self.nested_tests == MAX_NESTED_TESTS {
            return Err(self.error("fewer filters and brackets within each other"));
        }
        self.nested_tests += 1;
        let filter = if self.take("!") {
            Filter::Not(Box::new(self.test()?))
        } else if self.take("(") {
            let filter = self.any()?;
            self.expect(")").map(|()| filter)?
        } else {
            let left = self.term()?;
            match OPERATORS.iter().find(|(text, _)| self.take(text)) {
                Some((_, operator)) => Filter::Comparison(left, *operator, self.term()?),
                None => Filter::Exists(left),
            }
        };
        self.nested_tests -= 1;
        Ok(filter)
    }

    fn term(&mut self) -> Parsed<FilterOperand> {
        if self.take("@") {
            return self.steps().map(FilterOperand::Current);
        }
        if self.take("$") {
            return self.steps().map(FilterOperand::Root);
        }
        if let Some(text) = self.string()? {
            return Ok(FilterOperand::Literal(Value::String(text)));
        }
        let malformed = self.error("`@`, `$`, a string, a number, `true`, `false` or `null`");
        let word = self.take_while(|it| it.is_ascii_alphanumeric() || "+-.".contains(it));
        crate::parse(word.to_ascii_lowercase().as_bytes())
            .map(FilterOperand::Literal)
            .map_err(|_| malformed)
    }

    /// Parses a quoted string, or returns `None` if the next token is not a quote. Unknown escapes
    /// are preserved, because regular expressions need them.
    fn string(&mut self) -> Parsed<Option<String>> {
        let Some(quote) = ["\"", "'"].into_iter().find(|quote| self.take(quote)) else {
            return Ok(None);
        };
        let mut text = String::new();
        loop {
            text.push_str(self.take_while(|it| it != '\\' && !quote.contains(it)));
            if let Some(rest) = self.rest.strip_prefix(quote) {
                self.rest = rest;
                return Ok(Some(text));
            }
            if self.rest.is_empty() {
                return Err(self.error("a closing quote"));
            }
            let (unescaped, length) = unescape(self.rest);
            text.push(unescaped);
            self.rest = &self.rest[length..];
        }
    }

    /// Parses an integer, or returns `None` if the next character is neither a digit nor a minus
    /// sign.
    fn integer(&mut self) -> Parsed<Option<i64>> {
        self.skip_spaces();
        let malformed = self.error("an integer of 64 bits");
        match self.take_while(|it| it.is_ascii_digit() || it == '-') {
            "" => Ok(None),
            digits => digits.parse().map(Some).map_err(|_| malformed),
        }
    }

    fn list<T>(&mut self, separator: &str, part: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut parts = vec![part(self)?];
        while self.take(separator) {
            parts.push(part(self)?);
        }
        Ok(parts)
    }

    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_ascii_start();
    }

    /// Skips whitespace, then consumes `token` if it comes next. Returns whether it was consumed.
    fn take(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, accepts: impl Fn(char) -> bool) -> &'t str {
        let end = self.rest.find(|it| !accepts(it)).unwrap_or(self.rest.len());
        let (taken, rest) = self.rest.split_at(end);
        self.rest = rest;
        taken
    }

    fn expect(&mut self, token: &'static str) -> Parsed<()> {
        if self.take(token) { Ok(()) } else { Err(self.error(token)) }
    }

    fn error(&self, expected: &'static str) -> JsonError {
        JsonError::Path { position: self.text.len() - self.rest.len(), expected }
    }
}

/// Returns the single item in `items`, or the whole vector as an error if its length is not 1.
fn only<T>(items: Vec<T>) -> Result<T, Vec<T>> {
    <[T; 1]>::try_from(items).map(|[item]| item)
}

/// Decodes the escape sequence at the start of `text`, and returns the character and the length of
/// the sequence.
fn unescape(text: &str) -> (char, usize) {
    if text.starts_with("\\'") {
        return ('\'', 2);
    }
    // Try each possible length of an escape: `\n`, `\u00e9`, and a surrogate pair.
    let mut decoded = [2, 6, 12].into_iter().filter_map(|length| {
        let character = serde_json::from_str(&format!("\"{}\"", text.get(..length)?)).ok()?;
        Some((character, length))
    });
    decoded.next().unwrap_or(('\\', 1))
}
