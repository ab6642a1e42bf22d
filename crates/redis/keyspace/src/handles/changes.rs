//! Describes each write as Redis 7.0 commands, for replicas and the
//! [change stream](crate::changes).
//!
//! Replicas understand commands rather than records, and resending a whole list for every push
//! would be wasteful. A handle therefore attaches the equivalent commands to its writes:
//!
//! ```text
//!  ChangeCommands::partial_update(cx, key, |it| it.push(end, items))   the commands, if needed
//!      .record_writes(cx, |cx| …)                                      the writes they describe
//!
//!  any other write ─▶ replicated as a whole value with SET, RESTORE or DEL
//! ```
//!
//! The commands are deterministic: they name any randomly chosen members, and give deadlines as
//! absolute timestamps. Only idempotent stream producers need commands from Redis 8.6.
//!
//! Every write passes through `capture_record_write` or `capture_element_write`, which fall back
//! to sending the whole value. A new command is therefore replicated correctly without a
//! description, which is only an optimization. The whole value is also sent for a small hash that
//! is renamed, moved or copied, for a new stream without entries, and for a stream whose counters
//! `XSETID` cannot express.
//!
//! A key that has expired here may still exist on a replica, so a partial change that creates a key
//! begins with `DEL`. A change that removes its key is sent as just `DEL`.

mod commands;
mod stream;

use aryavarth::WriteEffect;
use aryavarth_resp::{Command, cmd};
use aryavarth_topology::Database;
use aryavarth_types::elements::CollectionId;
use aryavarth_types::module::{CHUNKS, ModuleValueHeader};
use aryavarth_types::types::{self, ValueType, is_module, is_root};
use aryavarth_write_path::EncodedCommands;

pub(super) use self::commands::ChangeDescription;
use super::context::Value;
use super::elements::Elements;
use crate::Context;
use crate::changes::records;
use crate::error::CommandError;

/// How the commands that describe a change depend on a replica's existing data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeExtent {
    /// The commands modify part of one key's value.
    Part,
    /// The commands replace one key's entire value.
    Whole,
    /// The commands move or copy a value to another key.
    Keys,
}

/// The Redis commands that describe the writes about to be made. If there are no such commands, the
/// writes are replicated by sending the entire new values.
#[must_use]
pub struct ChangeCommands(Result<Option<(ChangeExtent, EncodedCommands)>, CommandError>);

/// The state of a change that is replicated as commands, kept while its writes are being staged.
#[derive(Debug)]
pub struct InProgressChange {
    reach: ChangeExtent,
    /// Number of `BatchAnnotation`s in the open batch before this change's first write, or `None`
    /// if it has not written yet.
    first_note: Option<usize>,
    /// Whether the change removed its key, so that `DEL` is sent instead of its commands.
    is_removal: bool,
}

/// Returns whether writes must be described as commands, for replicas or the change stream.
#[inline]
pub(super) fn is_change_capture_enabled(cx: &Context<'_, '_>) -> bool {
    cx.data().write_queues.observers().needs_replication_commands()
        && !cx.access.database().is_staged()
}

impl ChangeCommands {
    pub(super) const UNDESCRIBED: ChangeCommands = ChangeCommands(Ok(None));

    /// Returns whether the writes would be replicated as whole values.
    #[inline]
    pub(super) fn is_undescribed(&self) -> bool {
        matches!(self.0, Ok(None))
    }

    /// Builds the change commands for a write that modifies only part of the value at `key`.
    #[inline]
    pub(super) fn partial_update(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        describe: impl FnOnce(&mut ChangeDescription<'_>),
    ) -> ChangeCommands {
        ChangeCommands::of(cx, ChangeExtent::Part, key, describe)
    }

    /// Builds the change commands for a write that replaces the whole value at `key`. The new value
    /// is stored as separate elements.
    #[inline]
    pub(super) fn full_replacement(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        packed: WriteEffect<'_>,
    ) -> ChangeCommands {
        ChangeCommands::of(cx, ChangeExtent::Whole, key, |it| it.replace(packed))
    }

    /// Returns the commands that replicate the renaming of the key `from` to `to`. `value` is the
    /// key's value.
    pub fn rename(
        cx: &mut Context<'_, '_>,
        from: &[u8],
        to: &[u8],
        value: &Value,
    ) -> ChangeCommands {
        ChangeCommands::of_keys(cx, from, value, |it| it.rename(to))
    }

    /// Describes moving `key`, which holds `value`, to another database.
    pub fn move_to(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        to: Database,
        value: &Value,
    ) -> ChangeCommands {
        ChangeCommands::of_keys(cx, key, value, |it| it.move_to(to))
    }

    /// Returns the commands that replicate the copying of `value` from the key `from` to the key
    /// `to`, which may be in any database.
    pub fn copy(
        cx: &mut Context<'_, '_>,
        from: &[u8],
        to: (Database, &[u8]),
        value: &Value,
    ) -> ChangeCommands {
        // Redis rejects `COPY` for most module types, so send the whole value instead.
        if is_module(value.tag) {
            return ChangeCommands::UNDESCRIBED;
        }
        ChangeCommands::of_keys(cx, from, value, |it| it.copy(to))
    }

    fn of_keys(
        cx: &mut Context<'_, '_>,
        from: &[u8],
        value: &Value,
        describe: impl FnOnce(&mut ChangeDescription<'_>),
    ) -> ChangeCommands {
        // Replicate a small hash as a whole value. The replica's copy may still contain expired
        // fields, and the `HDEL` that removes them would be sent for the old key.
        match value.tag == ValueType::Hash.tag() {
            true => ChangeCommands::UNDESCRIBED,
            false => ChangeCommands::of(cx, ChangeExtent::Keys, from, describe),
        }
    }

    #[inline]
    fn of(
        cx: &mut Context<'_, '_>,
        reach: ChangeExtent,
        key: &[u8],
        describe: impl FnOnce(&mut ChangeDescription<'_>),
    ) -> ChangeCommands {
        // A nested change is already covered by the description of the enclosing one.
        if !is_change_capture_enabled(cx) || cx.access.current_change().is_some() {
            return ChangeCommands::UNDESCRIBED;
        }
        match ChangeDescription::build(cx, key, describe) {
            // A command that has already written must not fail, so fall back to sending the whole
            // value.
            Err(_) if cx.access.has_written() => ChangeCommands::UNDESCRIBED,
            described => ChangeCommands(described.map(|it| it.map(|commands| (reach, commands)))),
        }
    }

    /// Runs `work`, and records these commands as the description of all the writes that `work`
    /// makes. If building the commands exceeded the client memory budget, this fails without
    /// running `work`.
    #[inline]
    pub fn record_writes<'c, 's, R>(
        self,
        cx: &mut Context<'c, 's>,
        work: impl FnOnce(&mut Context<'c, 's>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let described = self.0?;
        if let Some((reach, _)) = described {
            cx.access.begin_change(InProgressChange { reach, first_note: None, is_removal: false });
        }
        let outcome = work(cx);
        if let Some((_, commands)) = described {
            let is_whole = outcome.is_ok() && !cx.access.has_refused_write();
            end(cx, is_whole.then_some(commands));
        }
        outcome
    }
}

/// Finishes the change that is in progress, and attaches the replication `commands` that describe
/// it to the batch. `commands` is `None` if the change failed.
fn end(cx: &mut Context<'_, '_>, commands: Option<EncodedCommands>) {
    let Some(InProgressChange { first_note: Some(first), is_removal, .. }) = cx.access.end_change()
    else {
        return;
    };
    let keyspace = cx.keyspace().number();
    let state = cx.queue();
    match commands {
        Some(_) if is_removal => {}
        Some(commands) => state.attach_replication_commands(keyspace, Some(commands)),
        // The change failed, but its writes were not rolled back. Record that no replication
        // commands describe those writes.
        None if state.annotations().len() > first => {
            state.attach_replication_commands(keyspace, None)
        }
        None => {}
    }
}

/// Records that the change being described for replicas has started writing, and returns its
/// `ChangeExtent`. Returns `None` if no change is being described.
fn begin_write(cx: &mut Context<'_, '_>) -> Option<ChangeExtent> {
    let notes = cx.queue().annotations().len();
    let change = cx.access.current_change()?;
    change.first_note.get_or_insert(notes);
    Some(change.reach)
}

/// Generates the replication commands for a write to `key`, unless the change in progress already
/// covers it. This is called before the record is added to the batch, and only if [change capture
/// is enabled](is_change_capture_enabled).
pub(super) fn capture_record_write(cx: &mut Context<'_, '_>, key: &[u8], effect: WriteEffect<'_>) {
    let removal = || Some(EncodedCommands::from_command(&cmd("DEL").arg(key)));
    let commands = match (begin_write(cx), effect) {
        (None, effect) => whole(cx, key, effect),
        (Some(ChangeExtent::Keys), WriteEffect::Remove)
        | (Some(ChangeExtent::Whole), WriteEffect::Set { .. }) => return,
        (Some(_), WriteEffect::Remove) => {
            if let Some(change) = cx.access.current_change() {
                change.is_removal = true;
            }
            removal()
        }
        (Some(_), WriteEffect::Set { .. }) => match cx.find(key, |_| ()) {
            Ok(Some(())) => return,
            Ok(None) => removal(),
            Err(_) => None,
        },
    };
    let keyspace = cx.keyspace().number();
    cx.queue().attach_replication_commands(keyspace, commands);
}

/// Generates the replication commands for an update to the large collection at `key`, unless the
/// change in progress already covers it. This is called after the elements have been modified, and
/// only if [change capture is enabled](is_change_capture_enabled).
pub(super) fn capture_element_write(cx: &mut Context<'_, '_>, key: &[u8]) {
    if begin_write(cx).is_none() {
        let root = cx.find(key, Value::from_entry).ok().flatten();
        let commands = root.and_then(|root| large_value_commands(cx, key, &root));
        let keyspace = cx.keyspace().number();
        cx.queue().attach_replication_commands(keyspace, commands);
    }
    cx.queue().mark_elements_replicated();
}

/// Returns the commands that recreate a whole value, or `None` if the value cannot be read.
fn whole(cx: &mut Context<'_, '_>, key: &[u8], effect: WriteEffect<'_>) -> Option<EncodedCommands> {
    match effect {
        WriteEffect::Set { value, tag, expires_at } if is_root(tag) => {
            let expires_at = types::key_deadline(tag, value, expires_at);
            large_value_commands(cx, key, &Value { bytes: value.to_vec(), tag, expires_at })
        }
        WriteEffect::Set { tag, .. } if tag == ValueType::Hash.tag() => {
            ChangeDescription::build(cx, key, |it| it.replace_record(effect)).ok()?
        }
        effect => records::overwrite_commands(&cx.data().store, key, effect),
    }
}

/// Like [`whole`], but assembles the value from the large collection that `root` points to.
fn large_value_commands(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    root: &Value,
) -> Option<EncodedCommands> {
    if let Some(commands) = sparse(cx, key, root) {
        let described = ChangeDescription::build(cx, key, |it| {
            commands.into_iter().for_each(|command| it.add(command));
            if root.expires_at.is_some() {
                it.set_deadline(root.expires_at);
            }
        });
        return described.ok()?;
    }
    let packed = cx.collections().pack_large_value(root).ok()?;
    ChangeDescription::build(cx, key, |it| it.replace(packed.as_write_effect())).ok()?
}

/// Returns commands that restore a module value from only those chunks that are actually stored.
/// Returns `None` unless these commands are shorter than the whole value.
fn sparse(cx: &mut Context<'_, '_>, key: &[u8], root: &Value) -> Option<Vec<Command>> {
    if !is_module(root.tag) {
        return None;
    }
    let header = ModuleValueHeader::from_root(&root.bytes)?;
    let mut chunks = Elements::open_parts(cx, CollectionId::from_root(&root.bytes)?, CHUNKS);
    if !header.should_restore_in_chunks(key, chunks.len().ok()?) {
        return None;
    }
    header.restore_commands(key, &chunks.read_all().ok()?)
}
