//! Reads and adds a server's function libraries and search index definitions.

use std::slice;

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_client::Info;
use aryavarth_resp::{Command, ErrorReason, ErrorReply, Value, cmd};
use aryavarth_types::catalog::{Entry, IfExists, IndexEntry};
use aryavarth_types::rdb;

use super::kind::ServerKind;
use super::link::{Effect, Link};
use super::replies::{bytes, elements, refusal, unexpected};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::store::Added;

/// Fetches the server's function libraries. On Redis, some of them may encode index definitions.
/// Versions before Redis 7 have none.
pub fn libraries(link: &mut Link) -> Result<Vec<Entry>> {
    let Some(reply) = ask_if_known(link, &dump_functions())? else {
        return Ok(Vec::new());
    };
    let payload = bytes("FUNCTION DUMP", reply, link.name())?.unwrap_or_default();
    rdb::decode_functions(&payload, MAX_VALUE_LENGTH).map_err(|error| {
        Failure::new(Exit::Input, format!("{}: FUNCTION DUMP: {error}", link.name()))
    })
}

/// Fetches the server's search index definitions. The result is empty for Redis, which cannot dump
/// them.
pub fn indexes(link: &mut Link) -> Result<Vec<Entry>> {
    let Some(reply) = ask_if_known(link, &cmd("FT._DUMP"))? else { return Ok(Vec::new()) };
    let entry = |value: Value| {
        let index = IndexEntry::of_arguments(value.elements().iter().filter_map(Value::bytes));
        index.map(Entry::Index).ok_or_else(|| unexpected("FT._DUMP", &value, link.name()))
    };
    elements("FT._DUMP", reply, link.name())?.into_iter().map(entry).collect()
}

/// Adds a function library or index definition to the server. For Redis, an index is encoded as a
/// library, as it is in RDB files.
pub(super) fn add(link: &mut Link, entry: &Entry, if_exists: IfExists) -> Result<Added> {
    let is_conflict = |error: &ErrorReply| match error.reason() {
        ErrorReason::AlreadyExists => if_exists == IfExists::Refuse,
        ErrorReason::IndexNameTaken => true,
        _ => false,
    };
    if let Entry::Index(index) = entry {
        match link.ask_until_led(&index.command(if_exists), Effect::Writes)? {
            Value::Error(error) if is_unknown_command(&error) => {}
            Value::Error(error) if is_conflict(&error) => return Ok(Added::NameIsTaken),
            Value::Error(error) => return Err(refusal(&error, link.endpoint())),
            _ => return Ok(Added::Yes),
        }
    }
    let payload = rdb::encode_functions(slice::from_ref(entry));
    let restore = cmd("FUNCTION").arg("RESTORE").arg(payload).arg(if_exists.word());
    match link.ask_until_led(&restore, Effect::Writes)? {
        Value::Error(error) if !is_conflict(&error) => Err(refusal(&error, link.endpoint())),
        Value::Error(_) if !libraries(link)?.contains(entry) => Ok(Added::NameIsTaken),
        _ => Ok(Added::Yes),
    }
}

/// Sends `command`, and returns `None` if the server does not implement it. Any other error is a
/// failure, because it could conceal existing catalog entries.
fn ask_if_known(link: &mut Link, command: &Command) -> Result<Option<Value>> {
    match link.try_ask(command, Effect::Reads)? {
        Value::Error(error) if is_unknown_command(&error) && !has_catalog(link, command) => {
            Ok(None)
        }
        Value::Error(error) => Err(refusal(&error, link.endpoint())),
        reply => Ok(Some(reply)),
    }
}

/// Returns whether the server may have catalog entries even though it does not recognize `command`,
/// for example because of `rename-command`.
fn has_catalog(link: &mut Link, command: &Command) -> bool {
    if ServerKind::ask(link).is_some_and(|kind| kind != ServerKind::Redis) {
        return true;
    }
    let libraries = |info: Info| info.number("number_of_libraries");
    *command == dump_functions() && link.info("memory").ok().and_then(libraries) > Some(0)
}

fn dump_functions() -> Command {
    cmd("FUNCTION").arg("DUMP")
}

fn is_unknown_command(error: &ErrorReply) -> bool {
    error.reason() == ErrorReason::UnknownCommand
}
