//! Commands for hashes, whose fields can expire individually.
//!
//! ```text
//!  read     reads one, several or all fields
//!  write    sets, increments and removes fields
//!  expiry   HEXPIRE, HTTL, HPERSIST …
//!  lifetime HGETEX, HSETEX, HGETDEL
//!  import   HIMPORT
//!  fields   parses `FIELDS numfields field …` and field expiration times
//! ```
//!
//! Expired fields are invisible to all commands.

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

/// Returns `parsed`, except that a `WRONGTYPE` error for `key` takes precedence over a parse error,
/// as in Redis.
fn with_type_error_first<T>(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    parsed: Result<T, CommandError>,
) -> Result<T, CommandError> {
    parsed.or_else(|error| cx.hash(key).get(b"", |_| ()).and(Err(error)))
}
