//! The `FT.*` commands for search indexes. Parsing and query evaluation are delegated to the search
//! crate.

pub(super) mod config;
pub(super) mod definitions;
mod legacy_add;
pub(super) mod queries;
pub(super) mod word_lists;

use std::sync::Arc;

use aryavarth_indexer::IndexDefinition;
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};

use crate::run::ServerContext;
use crate::search::permission::{check_access, check_database};

/// Selects the error for a missing index. The wording differs between commands, and clients rely on
/// the exact text.
#[derive(Clone, Copy)]
enum IfMissing {
    /// Replies with `NAME: no such index`.
    NoSuchIndex,
    /// Replies with a message that contains both `Unknown index name`, which Redis clients look
    /// for, and `not found`, which Valkey clients look for.
    NotFound,
    Text(&'static str),
}

const UNKNOWN: IfMissing = IfMissing::Text("Unknown index name");

impl IfMissing {
    fn error(self, name: &[u8]) -> CommandError {
        let name = truncate_for_error(name);
        match self {
            IfMissing::NoSuchIndex => CommandError::new(format!("{name}: no such index")),
            IfMissing::NotFound => {
                CommandError::new(format!("Unknown index name: {name} not found"))
            }
            IfMissing::Text(text) => CommandError::text(text),
        }
    }
}

/// Fails unless an index or alias exists. This is for commands that only touch the key that they
/// name, and therefore need no permission for the other keys of the index.
fn check_index_exists(cx: &mut ServerContext<'_, '_>, name: &[u8]) -> CommandResult {
    if cx.catalog()?.find_index(name).is_none() {
        return Err(UNKNOWN.error(name));
    }
    check_database(cx)
}

/// Looks up an index by name or alias, and checks that the user may read its keys.
fn find(
    cx: &mut ServerContext<'_, '_>,
    name: &[u8],
    if_missing: IfMissing,
) -> Result<Arc<IndexDefinition>, CommandError> {
    let catalog = cx.catalog()?;
    let definition = catalog.find_index(name).ok_or_else(|| if_missing.error(name))?;
    check_access(cx, definition)?;
    Ok(Arc::clone(definition))
}
