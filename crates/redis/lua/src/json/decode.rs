//! Parses JSON into Lua values.

use crate::number::parse_leading_number;
use crate::stack::{Scalar, Stack, TableSlot};

pub(super) struct Parser<'t> {
    pub(super) stack: Stack<'t>,
    /// The content of the last `Token::String`.
    pub(super) string: &'t mut Vec<u8>,
    pub(super) text: &'t [u8],
    pub(super) position: usize,
    pub(super) depth: usize,
    pub(super) max_depth: usize,
}

#[derive(Clone, Copy)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Colon,
    Comma,
    End,
    String,
    Number(f64),
    Boolean(bool),
    Null,
    /// Malformed input, with a message that describes the problem.
    Invalid(&'static str),
}

impl Token {
    /// Returns the name of the token for use in error messages.
    fn name(self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::String => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Invalid(why) => why,
        }
    }
}

/// A token and its byte offset in the input.
type PositionedToken = (Token, usize);

impl Parser<'_> {
    /// Parses the whole input and pushes the resulting value onto the Lua stack.
    pub(super) fn parse_document(mut self) {
        let first = self.next();
        self.value(first);
        match self.next() {
            (Token::End, _) => {}
            other => self.unexpected("the end", other),
        }
    }

    /// Returns the next byte without consuming it, or 0 at the end of the input.
    fn peek(&self) -> u8 {
        self.text.get(self.position).copied().unwrap_or(0)
    }

    fn next(&mut self) -> PositionedToken {
        while matches!(self.peek(), b' ' | b'\t' | b'\n' | b'\r') {
            self.position += 1;
        }
        let start = self.position;
        let token = match self.peek() {
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ArrayBegin,
            b']' => Token::ArrayEnd,
            b':' => Token::Colon,
            b',' => Token::Comma,
            0 => return (Token::End, start),
            b'"' => {
                let text = self.string();
                let place = if matches!(text, Token::String) { start } else { self.position };
                return (text, place);
            }
            _ => return (self.word(), start),
        };
        self.position += 1;
        (token, start)
    }

    /// Reads a number, `true`, `false` or `null`.
    fn word(&mut self) -> Token {
        let rest = &self.text[self.position..];
        for (word, token) in [
            ("true", Token::Boolean(true)),
            ("false", Token::Boolean(false)),
            ("null", Token::Null),
        ] {
            if rest.starts_with(word.as_bytes()) {
                self.position += word.len();
                return token;
            }
        }
        let is_number = matches!(rest[0], b'-' | b'+' | b'0'..=b'9' | b'i' | b'I' | b'n' | b'N');
        match parse_leading_number(rest).filter(|_| is_number) {
            Some((number, length)) => {
                self.position += length;
                Token::Number(number)
            }
            None if rest[0] == b'-' || rest[0].is_ascii_digit() => Token::Invalid("invalid number"),
            None => Token::Invalid("invalid token"),
        }
    }

    fn string(&mut self) -> Token {
        self.string.clear();
        self.position += 1;
        loop {
            match self.peek() {
                0 => return Token::Invalid("unexpected end of string"),
                b'"' => {
                    self.position += 1;
                    return Token::String;
                }
                b'\\' => {
                    let escape = self.text.get(self.position + 1).copied().unwrap_or(0);
                    let byte = match escape {
                        b'"' | b'\\' | b'/' => escape,
                        b'b' => 0x08,
                        b'f' => 0x0c,
                        b'n' => b'\n',
                        b'r' => b'\r',
                        b't' => b'\t',
                        b'u' => {
                            let Some((letter, length)) = self.unicode() else {
                                return Token::Invalid("invalid unicode escape code");
                            };
                            let mut buffer = [0; 4];
                            self.string
                                .extend_from_slice(letter.encode_utf8(&mut buffer).as_bytes());
                            self.position += length;
                            continue;
                        }
                        _ => return Token::Invalid("invalid escape code"),
                    };
                    self.string.push(byte);
                    self.position += 2;
                }
                _ => {
                    let rest = &self.text[self.position..];
                    let plain = memchr::memchr3(0, b'"', b'\\', rest).unwrap_or(rest.len());
                    self.string.extend_from_slice(&rest[..plain]);
                    self.position += plain;
                }
            }
        }
    }

    /// Decodes the `\u` escape at the current position, and returns the character and the length of
    /// the escape.
    fn unicode(&self) -> Option<(char, usize)> {
        let unit = |start: usize| {
            let code = self.text.get(start..start + 6)?;
            let digits = code.strip_prefix(b"\\u")?;
            let digit = |sum: u32, byte: &u8| Some(sum << 4 | char::from(*byte).to_digit(16)?);
            digits.iter().try_fold(0, digit)
        };
        let first = unit(self.position)?;
        if !(0xd800..0xdc00).contains(&first) {
            return Some((char::from_u32(first)?, 6));
        }
        let second = unit(self.position + 6).filter(|it| (0xdc00..0xe000).contains(it))?;
        let letter = 0x1_0000 + ((first & 0x3ff) << 10 | (second & 0x3ff));
        Some((char::from_u32(letter)?, 12))
    }

    fn value(&mut self, first: PositionedToken) {
        self.stack.charge_decoded_value();
        match first.0 {
            Token::String => self.stack.push(Scalar::Text(self.string)),
            Token::Number(number) => self.stack.push(Scalar::Number(number)),
            Token::Boolean(yes) => self.stack.push(Scalar::Boolean(yes)),
            Token::Null => self.stack.push(Scalar::Null),
            Token::ObjectBegin => self.nested(Parser::object),
            Token::ArrayBegin => self.nested(Parser::array),
            _ => self.unexpected("value", first),
        }
    }

    fn nested(&mut self, read: fn(&mut Self, TableSlot<'_>)) {
        self.depth += 1;
        if self.depth > self.max_depth {
            let depth = self.depth;
            let position = self.position;
            self.stack.raise_error(format_args!(
                "Found too many nested data structures ({depth}) at character {position}"
            ));
        }
        self.stack.push_table(|table| read(self, table));
        self.depth -= 1;
    }

    fn object(&mut self, table: TableSlot<'_>) {
        let mut next = self.next();
        if matches!(next.0, Token::ObjectEnd) {
            return;
        }
        loop {
            match next {
                (Token::String, _) => self.stack.push(Scalar::Text(self.string)),
                other => self.unexpected("object key string", other),
            }
            match self.next() {
                (Token::Colon, _) => {}
                other => self.unexpected("colon", other),
            }
            let first = self.next();
            self.value(first);
            table.set_field_from_stack();
            match self.next() {
                (Token::ObjectEnd, _) => return,
                (Token::Comma, _) => next = self.next(),
                other => self.unexpected("comma or object end", other),
            }
        }
    }

    fn array(&mut self, table: TableSlot<'_>) {
        let mut next = self.next();
        if matches!(next.0, Token::ArrayEnd) {
            return;
        }
        for index in 1_usize.. {
            self.stack.push(Scalar::Number(index as f64));
            self.value(next);
            table.set_field_from_stack();
            match self.next() {
                (Token::ArrayEnd, _) => break,
                (Token::Comma, _) => next = self.next(),
                other => self.unexpected("comma or array end", other),
            }
        }
    }

    fn unexpected(&self, expected: &str, (token, place): PositionedToken) -> ! {
        let found = token.name();
        let place = place + 1;
        self.stack
            .raise_error(format_args!("Expected {expected} but found {found} at character {place}"))
    }
}
