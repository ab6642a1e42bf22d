//! Finds the end of the data of a module, also if its type is unknown.

use std::collections::BTreeSet;
use std::io::BufRead;

use super::RdbError;
use super::input::Input;
use crate::rdb::module::{DOUBLE, END, FLOAT, SIGNED, STRING, UNSIGNED};
use crate::rdb::string::Reader;

/// What is known of the data of a module without the module.
#[derive(Default)]
pub(super) struct Outline {
    /// The first part, if it is an integer.
    pub first_number: Option<u64>,
    /// Whether a part is not the integer 0. Modules without data write only counts of 0.
    pub has_content: bool,
}

/// The strings in a value that end with a zero byte, as those of C do, without that byte.
pub(super) fn words(mut reader: Reader<'_>) -> Option<BTreeSet<Vec<u8>>> {
    let mut words = BTreeSet::new();
    loop {
        match reader.length()? {
            END => return Some(words),
            SIGNED | UNSIGNED => _ = reader.length()?,
            FLOAT => _ = reader.take(4)?,
            DOUBLE => _ = reader.take(8)?,
            _ => words.extend(reader.string()?.strip_suffix(b"\0").map(Vec::from)),
        }
    }
}

/// Skips a value: each part follows the number of its kind, and a 0 ends the value.
pub(super) fn pass<R: BufRead>(input: &mut Input<R>) -> Result<Outline, RdbError> {
    let mut outline = None;
    loop {
        let offset = input.offset();
        let number = match input.length()? {
            END => return Ok(outline.unwrap_or_default()),
            SIGNED | UNSIGNED => Some(input.length()?),
            FLOAT => input.pass(4).map(|()| None)?,
            DOUBLE => input.pass(8).map(|()| None)?,
            STRING => input.pass_string().map(|()| None)?,
            _ => return Err(RdbError::Corrupt { offset }),
        };
        let outline = outline.get_or_insert(Outline { first_number: number, has_content: false });
        outline.has_content |= number != Some(0);
    }
}
