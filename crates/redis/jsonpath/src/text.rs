//! Parses and serializes JSON documents.

use std::io::{self, Write};

use serde::{Serialize, Serializer};
use serde_json::ser::{CompactFormatter, Formatter};

use crate::size::estimate_parsed_size;
use crate::{JsonError, Value, WorkBudget};

/// Maximum length of serialized JSON, in bytes.
pub(crate) const MAX_TEXT_LENGTH: usize = 512 << 20;

pub fn parse(text: &[u8]) -> Result<Value, JsonError> {
    serde_json::from_slice(text).map_err(|error| JsonError::Document(error.to_string()))
}

pub fn parse_with_budget(text: &[u8], budget: &mut WorkBudget<'_>) -> Result<Value, JsonError> {
    budget.charge_read(text.len())?;
    budget.charge_allocation(estimate_parsed_size(text))?;
    parse(text)
}

/// Serializes `value` as compact JSON, formatting numbers the way Redis does.
pub fn to_text(value: &Value) -> String {
    let mut text = Vec::new();
    JsonFormatting::default().write(value, &mut text).expect("a vector accepts all bytes");
    String::from_utf8(text).expect("JSON is UTF-8")
}

/// Serializes a member name as a quoted JSON string.
pub fn to_quoted_json_string(name: &str) -> Vec<u8> {
    serde_json::to_vec(name).expect("a vector accepts all bytes")
}

/// The values selected by a command's paths, in the shape in which they are serialized.
#[derive(Debug)]
pub enum SelectedValues<'v> {
    One(&'v Value),
    /// All matches of one path, serialized as an array.
    All(Vec<&'v Value>),
    /// The results of several paths, serialized as an object keyed by path.
    ByPath(Vec<(&'v str, SelectedValues<'v>)>),
}

impl Serialize for SelectedValues<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            SelectedValues::One(value) => value.serialize(to),
            SelectedValues::All(values) => values.serialize(to),
            SelectedValues::ByPath(parts) => {
                to.collect_map(parts.iter().map(|(path, it)| (path, it)))
            }
        }
    }
}

/// The whitespace used to format JSON output. The default is compact output without whitespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JsonFormatting<'a> {
    /// Indentation written after a line break, once per nesting level.
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    /// Separator written after the colon of an object member.
    pub space: &'a [u8],
}

impl JsonFormatting<'_> {
    pub fn print(
        self,
        what: &SelectedValues<'_>,
        budget: &mut WorkBudget<'_>,
    ) -> Result<Vec<u8>, JsonError> {
        let mut output = Output { text: Vec::new(), budget, refusal: None };
        let written = self.write(what, &mut output);
        written.map(|()| output.text).map_err(|_| output.refusal.unwrap_or(JsonError::Refused))
    }

    fn write(self, what: &impl Serialize, to: impl Write) -> serde_json::Result<()> {
        let printer = Printer { layout: self, level: 0, is_empty: true };
        what.serialize(&mut serde_json::Serializer::with_formatter(to, printer))
    }
}

/// Serializes `value` like [`to_text`], charging the work to `budget`.
pub fn print(value: &Value, budget: &mut WorkBudget<'_>) -> Result<Vec<u8>, JsonError> {
    JsonFormatting::default().print(&SelectedValues::One(value), budget)
}

struct Output<'b, 'g> {
    text: Vec<u8>,
    budget: &'b mut WorkBudget<'g>,
    refusal: Option<JsonError>,
}

impl Output<'_, '_> {
    fn append(&mut self, bytes: &[u8]) -> Result<(), JsonError> {
        if self.text.len() + bytes.len() > MAX_TEXT_LENGTH {
            return Err(JsonError::LongText);
        }
        self.budget.charge_steps(1)?;
        self.budget.reserve(&mut self.text, bytes.len())?;
        self.text.extend_from_slice(bytes);
        Ok(())
    }
}

impl Write for Output<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes).map(|()| bytes.len()).map_err(|refusal| {
            self.refusal = Some(refusal);
            io::ErrorKind::Other.into()
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Printer<'a> {
    layout: JsonFormatting<'a>,
    level: usize,
    /// Whether the array or object being written is still empty.
    is_empty: bool,
}

impl Printer<'_> {
    fn break_line<W: ?Sized + Write>(&self, to: &mut W) -> io::Result<()> {
        to.write_all(self.layout.newline)?;
        if self.layout.indent.is_empty() {
            return Ok(());
        }
        (0..self.level).try_for_each(|_| to.write_all(self.layout.indent))
    }

    fn open<W: ?Sized + Write>(&mut self, to: &mut W, bracket: &[u8]) -> io::Result<()> {
        (self.level, self.is_empty) = (self.level + 1, true);
        to.write_all(bracket)
    }

    fn begin_element<W: ?Sized + Write>(&mut self, to: &mut W) -> io::Result<()> {
        if !std::mem::take(&mut self.is_empty) {
            to.write_all(b",")?;
        }
        self.break_line(to)
    }

    fn close<W: ?Sized + Write>(&mut self, to: &mut W, bracket: &[u8]) -> io::Result<()> {
        self.level -= 1;
        if !std::mem::take(&mut self.is_empty) {
            self.break_line(to)?;
        }
        to.write_all(bracket)
    }
}

impl Formatter for Printer<'_> {
    /// Writes a float without a `+` in its exponent, as Redis does.
    fn write_f64<W: ?Sized + Write>(&mut self, to: &mut W, number: f64) -> io::Result<()> {
        let mut digits = io::Cursor::new([0; 32]);
        CompactFormatter.write_f64(&mut digits, number)?;
        let digits = &digits.get_ref()[..digits.position() as usize];
        digits.split(|byte| *byte == b'+').try_for_each(|part| to.write_all(part))
    }

    fn begin_array<W: ?Sized + Write>(&mut self, to: &mut W) -> io::Result<()> {
        self.open(to, b"[")
    }

    fn begin_array_value<W: ?Sized + Write>(&mut self, to: &mut W, _: bool) -> io::Result<()> {
        self.begin_element(to)
    }

    fn end_array<W: ?Sized + Write>(&mut self, to: &mut W) -> io::Result<()> {
        self.close(to, b"]")
    }

    fn begin_object<W: ?Sized + Write>(&mut self, to: &mut W) -> io::Result<()> {
        self.open(to, b"{")
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, to: &mut W, _: bool) -> io::Result<()> {
        self.begin_element(to)
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, to: &mut W) -> io::Result<()> {
        to.write_all(b":")?;
        to.write_all(self.layout.space)
    }

    fn end_object<W: ?Sized + Write>(&mut self, to: &mut W) -> io::Result<()> {
        self.close(to, b"}")
    }
}
