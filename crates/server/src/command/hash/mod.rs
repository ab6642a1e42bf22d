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

pub(super) mod expiry;
mod fields;
pub(super) mod import;
pub(super) mod lifetime;
pub(super) mod read;
pub(super) mod write;

use crate::data::context::Context;
use crate::data::selection::Selection;
use crate::error::CommandError;
use crate::resp::Args;
use crate::value::hash::Hash;

/// The fields of a hash that the arguments behind its key may name.
fn load_named(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result<Selection<Hash>, CommandError> {
    let names: Vec<&[u8]> = args.iter().skip(2).collect();
    cx.hash(&args[1]).load(&names)
}
