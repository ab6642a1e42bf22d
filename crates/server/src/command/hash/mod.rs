//! Hashes: keys with fields, which may expire one by one.
//!
//! ```text
//!  read     one field, several, or all
//!  write    sets, counts and removes fields
//!  expiry   HEXPIRE, HTTL, HPERSIST …
//!  lifetime HGETEX, HSETEX, HGETDEL
//!  import   HIMPORT
//!  fields   the arguments `FIELDS numfields field …`, and the deadlines of fields
//! ```
//!
//! Expired fields are invisible. The next write removes them from the record of a small hash, and a
//! thread removes those of a large one.

mod expiry;
mod fields;
mod import;
mod lifetime;
mod read;
mod write;
use super::definition::Command;
use crate::data::context::Context;
use crate::data::selection::Selection;
use crate::error::CommandError;
use crate::resp::Args;
use crate::value::hash::Hash;

pub(crate) const READING: &[Command] = read::COMMANDS;
pub(crate) const WRITING: &[Command] = write::COMMANDS;
pub(crate) const EXPIRY: &[Command] = expiry::COMMANDS;
pub(crate) const LIFETIME: &[Command] = lifetime::COMMANDS;
pub(crate) const IMPORT: &[Command] = import::COMMANDS;

/// The fields of a hash that the arguments behind its key may name.
fn load_named(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result<Selection<Hash>, CommandError> {
    let names: Vec<&[u8]> = args.iter().skip(2).collect();
    cx.hash(&args[1]).load(&names)
}
