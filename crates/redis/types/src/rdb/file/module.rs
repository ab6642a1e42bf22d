//! Skips module data in an RDB file, even if the module type is unknown.

use std::collections::BTreeSet;
use std::io::BufRead;

use super::RdbError;
use super::input::RdbInput;
use crate::rdb::module::{DOUBLE, END, FLOAT, SIGNED, STRING, UNSIGNED};
use crate::rdb::string::Reader;

/// A summary of module data that can be determined without understanding its format.
#[derive(Default)]
pub(super) struct ModuleDataSummary {
    /// The first field of the module's data, if that field is an integer.
    pub first_number: Option<u64>,
    /// Whether any field is something other than the integer 0. A module that has no data writes
    /// nothing but counts of zero.
    pub has_content: bool,
}

/// Returns all NUL-terminated strings in a module value, without their terminators.
pub(super) fn collect_c_strings(mut reader: Reader<'_>) -> Option<BTreeSet<Vec<u8>>> {
    let mut words = BTreeSet::new();
    loop {
        match reader.read_length()? {
            END => return Some(words),
            SIGNED | UNSIGNED => _ = reader.read_length()?,
            FLOAT => _ = reader.read_bytes(4)?,
            DOUBLE => _ = reader.read_bytes(8)?,
            _ => words.extend(reader.read_string()?.strip_suffix(b"\0").map(Vec::from)),
        }
    }
}

/// Skips a module value, in which each field is preceded by a type code and the code 0 marks the
/// end.
pub(super) fn skip_module_value<R: BufRead>(
    input: &mut RdbInput<R>,
) -> Result<ModuleDataSummary, RdbError> {
    let mut outline = None;
    loop {
        let offset = input.offset();
        let number = match input.read_length()? {
            END => return Ok(outline.unwrap_or_default()),
            SIGNED | UNSIGNED => Some(input.read_length()?),
            FLOAT => input.skip_bytes(4).map(|()| None)?,
            DOUBLE => input.skip_bytes(8).map(|()| None)?,
            STRING => input.skip_string().map(|()| None)?,
            _ => return Err(RdbError::Corrupt { offset }),
        };
        let outline =
            outline.get_or_insert(ModuleDataSummary { first_number: number, has_content: false });
        outline.has_content |= number != Some(0);
    }
}
