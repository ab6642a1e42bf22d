//! Conservative estimates of the memory used by parsed JSON values, which can be a hundred times
//! the size of their text.

use crate::{JsonError, Value, WorkBudget};

/// Maximum nesting depth of arrays and objects. The JSON parser enforces the same limit.
pub const MAX_NESTING: usize = 127;

/// Estimated memory per element, in bytes. The size is doubled because a vector may be half empty.
const ELEMENT: usize = 2 * size_of::<Value>();
/// Additional memory per object member, in bytes, for its name, its hash and its hash table slot.
const MEMBER: usize = 128;
/// Initial memory of an array or object, in bytes. Each starts with capacity for four elements.
const CONTAINER: usize = 2 * (ELEMENT + MEMBER);

/// Returns an upper estimate of the memory that [`parse`](crate::parse) needs for `text`, in bytes.
pub fn estimate_parsed_size(text: &[u8]) -> usize {
    // Allow extra space, because a string with escapes is decoded through a temporary buffer.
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
pub struct JsonSize {
    /// Estimated memory needed for a copy of the value, in bytes.
    pub bytes: usize,
    /// Maximum nesting depth of arrays and objects in the value.
    pub nesting: usize,
}

impl JsonSize {
    /// Measures `value`, charging the budget for traversing all of it.
    pub fn measure(value: &Value, budget: &mut WorkBudget<'_>) -> Result<JsonSize, JsonError> {
        let own = match value {
            Value::String(text) => text.len(),
            Value::Object(members) => members.keys().map(|name| name.len() + MEMBER).sum(),
            _ => 0,
        };
        budget.charge_read(own)?;
        let mut size = JsonSize { bytes: ELEMENT + own, nesting: 0 };
        for child in children(value) {
            let JsonSize { bytes, nesting } = JsonSize::measure(child, budget)?;
            size = JsonSize { bytes: size.bytes + bytes, nesting: size.nesting.max(nesting) };
        }
        size.nesting += usize::from(is_container(value));
        Ok(size)
    }

    /// Checks that inserting this value would not exceed the nesting limit, and charges its memory
    /// to `budget`. `around` is the number of arrays and objects that would enclose the value.
    pub(crate) fn charge_insertion(
        self,
        around: usize,
        budget: &mut WorkBudget<'_>,
    ) -> Result<(), JsonError> {
        if around + self.nesting > MAX_NESTING {
            return Err(JsonError::TooDeep);
        }
        budget.charge_allocation(self.bytes)
    }
}

pub(crate) fn is_container(value: &Value) -> bool {
    matches!(value, Value::Array(_) | Value::Object(_))
}

pub(crate) fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let members = value.as_object().into_iter().flat_map(|members| members.values());
    value.as_array().into_iter().flatten().chain(members)
}
