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
//! Expired fields are invisible.

pub(super) mod expiry;
mod fields;
pub(super) mod import;
pub(super) mod lifetime;
pub(super) mod read;
pub(super) mod write;

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::CommandError;

const FIELDS: Argument =
    arg::block("fields", &[arg::integer("numfields"), arg::string("field").multiple()])
        .token("FIELDS");

/// Returns parsed arguments. As in Redis, `WRONGTYPE` precedes their error.
fn after_type<T>(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    parsed: Result<T, CommandError>,
) -> Result<T, CommandError> {
    parsed.or_else(|error| cx.hash(key).get(b"", |_| ()).and(Err(error)))
}
