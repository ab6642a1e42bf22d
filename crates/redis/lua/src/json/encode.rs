//! Encodes Lua values as JSON.

use std::ops::ControlFlow;

use super::{InvalidNumbers, Options};
use crate::number::format_significant_digits;
use crate::stack::{Scalar, Stack, StackSlot, TableSlot};

pub(super) struct Writer<'w> {
    pub(super) stack: Stack<'w>,
    pub(super) out: &'w mut Vec<u8>,
    pub(super) options: Options,
}

impl Writer<'_> {
    /// Encodes a value that is nested inside `depth` tables.
    pub(super) fn write(&mut self, value: StackSlot<'_>, depth: usize) {
        self.stack.charge_output(self.out.len(), 0);
        match value.as_scalar() {
            Some(Scalar::Nil | Scalar::Null) => self.out.extend_from_slice(b"null"),
            Some(Scalar::Boolean(true)) => self.out.extend_from_slice(b"true"),
            Some(Scalar::Boolean(false)) => self.out.extend_from_slice(b"false"),
            Some(Scalar::Number(number)) => self.write_number(number),
            Some(Scalar::Text(text)) => self.write_string(text),
            None => match value.as_table() {
                Some(table) => self.write_table(table, depth + 1),
                None => self.refuse(value.type_name(), "type not supported"),
            },
        }
    }

    fn write_string(&mut self, text: &[u8]) {
        // Escaping can expand one byte to six, so check the memory limit first.
        let escapes = |byte: &&u8| matches!(byte, 0..=0x1f | 0x7f | b'"' | b'\\' | b'/');
        let escaped = text.iter().filter(escapes).count();
        self.stack.charge_output(self.out.len(), text.len() + 5 * escaped);
        self.out.push(b'"');
        match escaped {
            0 => self.out.extend_from_slice(text),
            _ => write_escaped(self.out, text),
        }
        self.out.push(b'"');
    }

    fn write_number(&mut self, number: f64) {
        let text = match self.options.invalid_numbers {
            _ if number.is_finite() => format_significant_digits(number, self.options.precision),
            InvalidNumbers::Refuse => self.refuse("number", "must not be NaN or Inf"),
            InvalidNumbers::Write if number.is_nan() => "nan".to_owned(),
            InvalidNumbers::Write => number.to_string(),
            InvalidNumbers::WriteNull => "null".to_owned(),
        };
        self.out.extend_from_slice(text.as_bytes());
    }

    /// Returns the length of `table` if it should be encoded as an array. The array may contain
    /// holes.
    fn array_length(&self, table: TableSlot<'_>) -> Option<usize> {
        let mut count = 0.0_f64;
        let mut largest = Some(0.0_f64);
        table.for_each(|key, _| {
            self.stack.charge_output(self.out.len(), 0);
            count += 1.0;
            largest = largest.zip(key.as_array_index()).map(|(largest, key)| largest.max(key));
            if largest.is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        let largest = largest?;
        let Options { sparse_ratio, sparse_above, converts_sparse, .. } = self.options;
        let is_sparse =
            sparse_ratio > 0.0 && largest > count * sparse_ratio && largest > sparse_above;
        match is_sparse {
            true if converts_sparse => None,
            true => self.refuse("table", "excessively sparse array"),
            false => Some(largest as usize).filter(|length| *length > 0),
        }
    }

    fn write_table(&mut self, table: TableSlot<'_>, depth: usize) {
        if depth > self.options.written_depth {
            self.stack.raise_error(format_args!("Cannot serialise, excessive nesting ({depth})"));
        }
        if let Some(length) = self.array_length(table) {
            for index in 1..=length {
                self.out.push(if index == 1 { b'[' } else { b',' });
                table.with_element(index, |element| self.write(element, depth));
            }
            return self.out.push(b']');
        }
        self.out.push(b'{');
        let mut separator = None;
        table.for_each(|key, value| {
            self.out.extend(separator.replace(b','));
            self.write_key(key);
            self.out.push(b':');
            self.write(value, depth);
            ControlFlow::Continue(())
        });
        self.out.push(b'}');
    }

    fn write_key(&mut self, key: StackSlot<'_>) {
        match key.as_scalar() {
            Some(Scalar::Text(text)) => self.write_string(text),
            Some(Scalar::Number(number)) => {
                let number = format_significant_digits(number, self.options.precision);
                self.out.extend_from_slice(format!("\"{number}\"").as_bytes());
            }
            _ => self.refuse(key.type_name(), "table key must be a number or string"),
        }
    }

    fn refuse(&self, what: &str, why: &str) -> ! {
        self.stack.raise_error(format_args!("Cannot serialise {what}: {why}"))
    }
}

fn write_escaped(out: &mut Vec<u8>, text: &[u8]) {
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
}
