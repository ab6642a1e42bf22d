//! Upper estimates for the memory of parsed values, which can be a hundred times their text.

use crate::{Budget, JsonError, Value};

/// Maximum number of arrays and objects around a value. The parser has the same limit.
pub const MAX_NESTING: usize = 127;

/// Memory of an element, in bytes. A vector may be half empty.
const ELEMENT: usize = 2 * size_of::<Value>();
/// Further memory of a member: its name, its hash, and its place in the table.
const MEMBER: usize = 128;
/// An array or an object begins with room for four elements.
const CONTAINER: usize = 2 * (ELEMENT + MEMBER);

/// The memory that [`parse`](crate::parse) needs for a text, in bytes.
pub fn parsed_size(text: &[u8]) -> usize {
    // A string with escapes passes through a buffer.
    let mut size = ELEMENT + 3 * text.len();
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b',' => size += ELEMENT,
            b':' => size += MEMBER,
            b'[' | b'{' => size += CONTAINER,
            b'"' => {
                while let Some(b'\\') = bytes.find(|byte| matches!(byte, b'"' | b'\\')) {
                    bytes.next();
                }
            }
            _ => {}
        }
    }
    size
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The memory of a copy.
    pub bytes: usize,
    /// The most arrays and objects within each other.
    pub nesting: usize,
}

impl Size {
    /// Also spends the steps for reading all of the value.
    pub fn of(value: &Value, budget: &mut Budget<'_>) -> Result<Size, JsonError> {
        let own = match value {
            Value::String(text) => text.len(),
            Value::Object(members) => members.keys().map(|name| name.len() + MEMBER).sum(),
            _ => 0,
        };
        budget.read(own)?;
        let mut size = Size { bytes: ELEMENT + own, nesting: 0 };
        for child in children(value) {
            let Size { bytes, nesting } = Size::of(child, budget)?;
            size = Size { bytes: size.bytes + bytes, nesting: size.nesting.max(nesting) };
        }
        size.nesting += usize::from(is_container(value));
        Ok(size)
    }

    /// Called before a value of this size is copied to a place within `around` containers.
    pub(crate) fn place(self, around: usize, budget: &mut Budget<'_>) -> Result<(), JsonError> {
        if around + self.nesting > MAX_NESTING {
            return Err(JsonError::TooDeep);
        }
        budget.allocate(self.bytes)
    }
}

pub(crate) fn is_container(value: &Value) -> bool {
    matches!(value, Value::Array(_) | Value::Object(_))
}

pub(crate) fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let members = value.as_object().into_iter().flat_map(|members| members.values());
    value.as_array().into_iter().flatten().chain(members)
}
