//! Values of modules. Only the module can parse them, but their end can be found.

use std::io::BufRead;

use super::SnapshotError;
use super::input::Input;

/// The letters of names, each of which has 6 bits.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const NAME_LENGTH: u32 = 9;
/// Bits behind the name, for the version of the type.
const VERSION_BITS: u32 = 10;

/// The name of a type, such as `ReJSON-RL`.
pub(super) fn name(id: u64) -> String {
    let letter = |place| LETTERS[(id >> (VERSION_BITS + 6 * place)) as usize & 63];
    (0..NAME_LENGTH).rev().map(|place| char::from(letter(place))).collect()
}

/// What is known of the data of a module without the module.
#[derive(Default)]
pub(super) struct Outline {
    /// The first part, if it is an integer.
    pub first_number: Option<u64>,
    /// Whether a part is not the integer 0. Modules without data write only counts of 0.
    pub has_content: bool,
}

/// Skips a value: each part follows the number of its kind, and a 0 ends the value.
pub(super) fn pass<R: BufRead>(input: &mut Input<R>) -> Result<Outline, SnapshotError> {
    let mut outline = None;
    loop {
        let offset = input.offset();
        let number = match input.length()? {
            0 => return Ok(outline.unwrap_or_default()),
            1 | 2 => Some(input.length()?),
            3 => input.pass(4).map(|()| None)?,
            4 => input.pass(8).map(|()| None)?,
            5 => input.pass_string().map(|()| None)?,
            _ => return Err(SnapshotError::Corrupt { offset }),
        };
        let outline = outline.get_or_insert(Outline { first_number: number, has_content: false });
        outline.has_content |= number != Some(0);
    }
}
