//! Reads function libraries and search index definitions from a server, and adds them to a server.

use std::slice;

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_client::Info;
use aryavarth_resp::{Command, ErrorReason, ErrorReply, Value, cmd};
use aryavarth_types::catalog::{CatalogEntry, ConflictPolicy};
use aryavarth_types::rdb;

use super::kind::ServerKind;
use super::link::{CommandAccess, ServerConnection};
use super::replies::{expect_array, expect_bytes, failure_from_reply, unexpected_reply_error};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::store::AddEntryOutcome;

/// Fetches the server's function libraries. On Redis, some of them may encode index definitions.
/// Versions before Redis 7 have none.
pub fn fetch_libraries(link: &mut ServerConnection) -> Result<Vec<CatalogEntry>> {
    let Some(reply) = ask_if_known(link, &dump_functions())? else {
        return Ok(Vec::new());
    };
    let payload = expect_bytes("FUNCTION DUMP", reply, link.name())?.unwrap_or_default();
    rdb::decode_functions(&payload, MAX_VALUE_LENGTH).map_err(|error| {
        Failure::new(Exit::Input, format!("{}: FUNCTION DUMP: {error}", link.name()))
    })
}

/// Fetches the server's search index definitions and dictionaries. The result is empty for Redis,
/// which cannot dump them.
pub fn fetch_indexes(link: &mut ServerConnection) -> Result<Vec<CatalogEntry>> {
    let Some(reply) = ask_if_known(link, &cmd("FT._DUMP"))? else { return Ok(Vec::new()) };
    let entry = |value: Value| {
        CatalogEntry::from_arguments(value.elements().iter().filter_map(Value::bytes))
            .ok_or_else(|| unexpected_reply_error("FT._DUMP", &value, link.name()))
    };
    expect_array("FT._DUMP", reply, link.name())?.into_iter().map(entry).collect()
}

/// Adds a function library or index definition to the server. If the server is Redis, an index
/// definition is encoded as a function library, just as it is in RDB files.
pub(super) fn add(
    link: &mut ServerConnection,
    entry: &CatalogEntry,
    if_exists: ConflictPolicy,
) -> Result<AddEntryOutcome> {
    let is_conflict = |error: &ErrorReply| match error.reason() {
        ErrorReason::AlreadyExists => if_exists == ConflictPolicy::Refuse,
        ErrorReason::IndexNameTaken => true,
        _ => false,
    };
    let native = match entry {
        CatalogEntry::Library(_) => None,
        CatalogEntry::Index(index) => Some(index.restore_command(if_exists)),
        CatalogEntry::Dictionary(dictionary) => Some(dictionary.restore_command(if_exists)),
    };
    if let Some(restore) = native {
        match link.query_with_leader_retry(&restore, CommandAccess::Writes)? {
            Value::Error(error) if is_unknown_command(&error) => {}
            Value::Error(error) if is_conflict(&error) => return Ok(AddEntryOutcome::NameIsTaken),
            Value::Error(error) => return Err(failure_from_reply(&error, link.endpoint())),
            _ => return Ok(AddEntryOutcome::Yes),
        }
    }
    let payload = rdb::encode_functions(slice::from_ref(entry));
    let restore = cmd("FUNCTION").arg("RESTORE").arg(payload).arg(if_exists.keyword());
    match link.query_with_leader_retry(&restore, CommandAccess::Writes)? {
        Value::Error(error) if !is_conflict(&error) => {
            Err(failure_from_reply(&error, link.endpoint()))
        }
        Value::Error(_) if !fetch_libraries(link)?.contains(entry) => {
            Ok(AddEntryOutcome::NameIsTaken)
        }
        _ => Ok(AddEntryOutcome::Yes),
    }
}

/// Sends `command`, and returns `None` if the server does not implement it. Any other error is a
/// failure, because it could conceal existing catalog entries.
fn ask_if_known(link: &mut ServerConnection, command: &Command) -> Result<Option<Value>> {
    match link.try_query(command, CommandAccess::Reads)? {
        Value::Error(error) if is_unknown_command(&error) && !has_catalog(link, command) => {
            Ok(None)
        }
        Value::Error(error) => Err(failure_from_reply(&error, link.endpoint())),
        reply => Ok(Some(reply)),
    }
}

/// Returns whether the server may have catalog entries even though it does not recognize `command`.
/// This can happen, for example, if the command was renamed with `rename-command`.
fn has_catalog(link: &mut ServerConnection, command: &Command) -> bool {
    if ServerKind::detect(link).is_some_and(|kind| kind != ServerKind::Redis) {
        return true;
    }
    let libraries = |info: Info| info.numeric_field("number_of_libraries");
    *command == dump_functions() && link.info("memory").ok().and_then(libraries) > Some(0)
}

fn dump_functions() -> Command {
    cmd("FUNCTION").arg("DUMP")
}

fn is_unknown_command(error: &ErrorReply) -> bool {
    error.reason() == ErrorReason::UnknownCommand
}
