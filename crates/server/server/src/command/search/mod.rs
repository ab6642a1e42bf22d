//! The commands of search indexes: `FT.*`. The crate `search` parses and answers them.

pub(super) mod config;
pub(super) mod definitions;
pub(super) mod queries;

use std::sync::Arc;

use aryavarth_indexer::Definition;
use aryavarth_keyspace::error::{CommandError, clipped};

use crate::run::ServerContext;
use crate::search::permission::check_access;

/// Clients recognize a missing index by the text, which differs from command to command.
#[derive(Clone, Copy)]
enum IfMissing {
    /// `NAME: no such index`
    NoSuchIndex,
    /// Clients of Redis look for `Unknown index name` in it, and those of Valkey for `not found`.
    NotFound,
    Text(&'static str),
}

const UNKNOWN: IfMissing = IfMissing::Text("Unknown index name");

impl IfMissing {
    fn error(self, name: &[u8]) -> CommandError {
        let name = clipped(name);
        match self {
            IfMissing::NoSuchIndex => CommandError::new(format!("{name}: no such index")),
            IfMissing::NotFound => {
                CommandError::new(format!("Unknown index name: {name} not found"))
            }
            IfMissing::Text(text) => CommandError::text(text),
        }
    }
}

/// The index with a name or an alias, if the user may read its keys.
fn find(
    cx: &mut ServerContext<'_, '_>,
    name: &[u8],
    if_missing: IfMissing,
) -> Result<Arc<Definition>, CommandError> {
    let catalog = cx.catalog()?;
    let definition = catalog.find_index(name).ok_or_else(|| if_missing.error(name))?;
    check_access(cx, definition)?;
    Ok(Arc::clone(definition))
}
