//! Parses JSON into values of Lua.

use mlua::{Lua, Table, Value};

use super::null;
use crate::native::Failure;
use crate::number::parse_prefix;
use crate::redis::Shared;

pub(super) struct Parser<'t> {
    pub(super) lua: &'t Lua,
    pub(super) limits: &'t Shared,
    pub(super) text: &'t [u8],
    pub(super) position: usize,
    pub(super) depth: usize,
    pub(super) max_depth: usize,
}

enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Colon,
    Comma,
    End,
    String(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    /// The error message.
    Invalid(&'static str),
}

impl Token {
    /// The name in messages.
    fn name(&self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Invalid(why) => why,
        }
    }
}

/// A token, and where it begins.
type Placed = (Token, usize);

impl Parser<'_> {
    pub(super) fn document(mut self) -> Result<Value, Failure> {
        let first = self.next();
        let value = self.value(first)?;
        match self.next() {
            (Token::End, _) => Ok(value),
            other => Err(unexpected("the end", &other)),
        }
    }

    /// The byte at the position, or 0 at the end.
    fn peek(&self) -> u8 {
        self.text.get(self.position).copied().unwrap_or(0)
    }

    fn next(&mut self) -> Placed {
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
                let place = if matches!(text, Token::String(_)) { start } else { self.position };
                return (text, place);
            }
            _ => return (self.word(), start),
        };
        self.position += 1;
        (token, start)
    }

    /// A number, `true`, `false` or `null`.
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
        match parse_prefix(rest).filter(|_| is_number) {
            Some((number, length)) => {
                self.position += length;
                Token::Number(number)
            }
            None if rest[0] == b'-' || rest[0].is_ascii_digit() => Token::Invalid("invalid number"),
            None => Token::Invalid("invalid token"),
        }
    }

    fn string(&mut self) -> Token {
        let mut text = Vec::new();
        self.position += 1;
        loop {
            match self.peek() {
                0 => return Token::Invalid("unexpected end of string"),
                b'"' => {
                    self.position += 1;
                    return Token::String(text);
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
                            text.extend_from_slice(letter.encode_utf8(&mut buffer).as_bytes());
                            self.position += length;
                            continue;
                        }
                        _ => return Token::Invalid("invalid escape code"),
                    };
                    text.push(byte);
                    self.position += 2;
                }
                byte => {
                    text.push(byte);
                    self.position += 1;
                }
            }
        }
    }

    /// The letter of the escape code at the position, and the length of the code.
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

    fn value(&mut self, (token, place): Placed) -> Result<Value, Failure> {
        self.limits.collect_if_due(self.lua)?;
        self.limits.visit(0)?;
        match token {
            Token::String(text) => Ok(Value::String(self.lua.create_string(&text)?)),
            Token::Number(number) => Ok(Value::Number(number)),
            Token::Boolean(yes) => Ok(Value::Boolean(yes)),
            Token::Null => Ok(null()),
            Token::ObjectBegin => self.nested(Parser::object),
            Token::ArrayBegin => self.nested(Parser::array),
            other => Err(unexpected("value", &(other, place))),
        }
    }

    fn nested(
        &mut self,
        read: fn(&mut Self, &Table) -> Result<(), Failure>,
    ) -> Result<Value, Failure> {
        self.depth += 1;
        if self.depth > self.max_depth {
            let (depth, position) = (self.depth, self.position);
            return Err(Failure::Message(format!(
                "Found too many nested data structures ({depth}) at character {position}"
            )));
        }
        let table = self.lua.create_table()?;
        read(self, &table)?;
        self.depth -= 1;
        Ok(Value::Table(table))
    }

    fn object(&mut self, table: &Table) -> Result<(), Failure> {
        let mut next = self.next();
        if matches!(next.0, Token::ObjectEnd) {
            return Ok(());
        }
        loop {
            let key = match next {
                (Token::String(key), _) => key,
                other => return Err(unexpected("object key string", &other)),
            };
            match self.next() {
                (Token::Colon, _) => {}
                other => return Err(unexpected("colon", &other)),
            }
            let first = self.next();
            let value = self.value(first)?;
            table.raw_set(self.lua.create_string(&key)?, value)?;
            match self.next() {
                (Token::ObjectEnd, _) => return Ok(()),
                (Token::Comma, _) => next = self.next(),
                other => return Err(unexpected("comma or object end", &other)),
            }
        }
    }

    fn array(&mut self, table: &Table) -> Result<(), Failure> {
        let mut next = self.next();
        if matches!(next.0, Token::ArrayEnd) {
            return Ok(());
        }
        for index in 1_usize.. {
            let value = self.value(next)?;
            table.raw_set(index, value)?;
            match self.next() {
                (Token::ArrayEnd, _) => break,
                (Token::Comma, _) => next = self.next(),
                other => return Err(unexpected("comma or array end", &other)),
            }
        }
        Ok(())
    }
}

fn unexpected(expected: &str, (token, place): &Placed) -> Failure {
    let (found, place) = (token.name(), place + 1);
    Failure::Message(format!("Expected {expected} but found {found} at character {place}"))
}
