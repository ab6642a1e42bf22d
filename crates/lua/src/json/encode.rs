//! Writes values of Lua as JSON.

use mlua::{Table, Value};

use super::{InvalidNumbers, Options};
use crate::native::{Failure, as_number, type_name};
use crate::number::general;
use crate::redis::Shared;

/// Writes values of Lua as JSON.
pub(super) struct Writer<'w> {
    pub(super) out: Vec<u8>,
    pub(super) options: Options,
    pub(super) limits: &'w Shared,
}

impl Writer<'_> {
    /// Writes a value that is in `depth` tables.
    pub(super) fn write(&mut self, value: &Value, depth: usize) -> Result<(), Failure> {
        self.limits.visit(self.out.len())?;
        match value {
            Value::Nil => self.out.extend_from_slice(b"null"),
            Value::Boolean(yes) => {
                self.out.extend_from_slice(if *yes { b"true" } else { b"false" });
            }
            Value::String(text) => self.write_string(&text.as_bytes())?,
            Value::LightUserData(pointer) if pointer.0.is_null() => {
                self.out.extend_from_slice(b"null");
            }
            Value::Table(_) if depth >= self.options.written_depth => {
                let depth = depth + 1;
                let why = format!("Cannot serialise, excessive nesting ({depth})");
                return Err(Failure::Message(why));
            }
            Value::Table(table) => self.write_table(table, depth + 1)?,
            other => {
                let number = as_number(other)
                    .ok_or_else(|| cannot(type_name(other), "type not supported"))?;
                self.write_number(number)?;
            }
        }
        Ok(())
    }

    fn write_string(&mut self, text: &[u8]) -> Result<(), Failure> {
        // A character may become six.
        let escapes = |byte: &&u8| matches!(byte, 0..=0x1f | 0x7f | b'"' | b'\\' | b'/');
        let escaped = text.iter().filter(escapes).count();
        self.limits.extend(self.out.len(), text.len() + 5 * escaped)?;
        write_string(&mut self.out, text);
        Ok(())
    }

    fn write_number(&mut self, number: f64) -> Result<(), Failure> {
        let text = match self.options.invalid_numbers {
            _ if number.is_finite() => general(number, self.options.precision),
            InvalidNumbers::Refuse => return Err(cannot("number", "must not be NaN or Inf")),
            InvalidNumbers::Write if number.is_nan() => "nan".to_owned(),
            InvalidNumbers::Write => number.to_string(),
            InvalidNumbers::WriteNull => "null".to_owned(),
        };
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    /// The length of a table if it is an array, which may have gaps.
    fn array_length(&self, table: &Table) -> Result<Option<usize>, Failure> {
        let (mut count, mut largest) = (0.0_f64, 0.0_f64);
        for pair in table.pairs::<Value, Value>() {
            self.limits.visit(self.out.len())?;
            match as_number(&pair?.0).filter(|key| *key > 0.0 && key.trunc() == *key) {
                Some(key) => (count, largest) = (count + 1.0, largest.max(key)),
                None => return Ok(None),
            }
        }
        let Options { sparse_ratio, sparse_above, converts_sparse, .. } = self.options;
        let is_sparse =
            sparse_ratio > 0.0 && largest > count * sparse_ratio && largest > sparse_above;
        match is_sparse {
            true if converts_sparse => Ok(None),
            true => Err(cannot("table", "excessively sparse array")),
            false => Ok(Some(largest as usize).filter(|length| *length > 0)),
        }
    }

    fn write_table(&mut self, table: &Table, depth: usize) -> Result<(), Failure> {
        if let Some(length) = self.array_length(table)? {
            for index in 1..=length {
                self.out.push(if index == 1 { b'[' } else { b',' });
                self.write(&table.raw_get::<Value>(index)?, depth)?;
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        let mut separator = None;
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            self.out.extend(separator.replace(b','));
            match &key {
                Value::String(text) => self.write_string(&text.as_bytes())?,
                other => {
                    let number = as_number(other).ok_or_else(|| {
                        cannot(type_name(other), "table key must be a number or string")
                    })?;
                    let number = general(number, self.options.precision);
                    self.out.extend_from_slice(format!("\"{number}\"").as_bytes());
                }
            }
            self.out.push(b':');
            self.write(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }
}

fn cannot(what: &str, why: &str) -> Failure {
    Failure::Message(format!("Cannot serialise {what}: {why}"))
}

fn write_string(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' | b'/' => out.extend_from_slice(&[b'\\', *byte]),
            0x08 => out.extend_from_slice(b"\\b"),
            0x0c => out.extend_from_slice(b"\\f"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0..=0x1f | 0x7f => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            _ => out.push(*byte),
        }
    }
    out.push(b'"');
}
