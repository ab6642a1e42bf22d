//! Describes each change as commands of Redis 7.0, for replicas and the
//! [change stream](crate::changes).
//!
//! ```text
//!  Change::partial(cx, key, |it| it.push(end, items))     the commands; nothing while both are off
//!      .write(cx, |cx| …)                                 the writes for which they stand
//!
//!  any other write ─▶ its whole value: SET, RESTORE or DEL
//! ```
//!
//! The commands are deterministic: they name the members that were chosen, and deadlines as moments. Every
//! write of a command passes `note_record` or `note_elements`, beside its keyspace events. So a new command
//! reaches replicas without a description, which only makes it shorter.
//!
//! Only idempotent producers of streams need commands of Redis 8.6.
//!
//! Whole values also stand for a small hash that is renamed, moved or copied, for a new stream without entries,
//! and for a stream whose counters `XSETID` cannot express.
//!
//! A key that has expired here may still exist on a replica. So a partial change that creates a key begins with
//! `DEL`. One that removes its key is only `DEL`.

mod commands;
mod stream;

use aryavarth::Effect;
use aryavarth_resp::{Command, cmd};
use aryavarth_topology::Database;
use aryavarth_types::elements::CollectionId;
use aryavarth_types::module::{CHUNKS, Header};
use aryavarth_types::types::{self, ValueType, is_module, is_root};
use aryavarth_write_path::Commands;

pub(super) use self::commands::Description;
use super::context::Value;
use super::elements::Elements;
use crate::Context;
use crate::changes::records;
use crate::error::CommandError;

/// What the commands of a change need of a replica's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    /// They change a part of one key's value.
    Part,
    /// They replace one key's value.
    Whole,
    /// They move or copy a value to another key.
    Keys,
}

/// The commands for the next writes. Without commands, the writes are described by their whole values.
#[must_use]
pub struct Change(Result<Option<(Reach, Commands)>, CommandError>);

/// The change that a command is writing.
#[derive(Debug)]
pub struct OpenChange {
    reach: Reach,
    /// Number of notes of the open batch before the first write.
    first_note: Option<usize>,
    /// Whether `DEL` has replaced the commands.
    is_removal: bool,
}

/// Whether changes are described.
#[inline]
pub(super) fn are_wanted(cx: &Context<'_, '_>) -> bool {
    cx.data().write_queues.observed().wants_descriptions() && !cx.access.database.is_staged()
}

impl Change {
    pub(super) const UNDESCRIBED: Change = Change(Ok(None));

    /// A change of a part of the value at `key`.
    #[inline]
    pub(super) fn partial(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        describe: impl FnOnce(&mut Description<'_>),
    ) -> Change {
        Change::of(cx, Reach::Part, key, describe)
    }

    /// `key` gets a value, which is stored by elements.
    #[inline]
    pub(super) fn whole(cx: &mut Context<'_, '_>, key: &[u8], packed: Effect<'_>) -> Change {
        Change::of(cx, Reach::Whole, key, |it| it.replace(packed))
    }

    /// `value` moves from one key to another.
    pub fn rename(cx: &mut Context<'_, '_>, from: &[u8], to: &[u8], value: &Value) -> Change {
        Change::of_keys(cx, from, value, |it| it.rename(to))
    }

    /// `value` moves to the same key of another database.
    pub fn move_to(cx: &mut Context<'_, '_>, key: &[u8], to: Database, value: &Value) -> Change {
        Change::of_keys(cx, key, value, |it| it.move_to(to))
    }

    /// `value` is copied to a key of any database.
    pub fn copy(
        cx: &mut Context<'_, '_>,
        from: &[u8],
        to: (Database, &[u8]),
        value: &Value,
    ) -> Change {
        // Redis refuses `COPY` for most module types.
        if is_module(value.tag) {
            return Change::UNDESCRIBED;
        }
        Change::of_keys(cx, from, value, |it| it.copy(to))
    }

    fn of_keys(
        cx: &mut Context<'_, '_>,
        from: &[u8],
        value: &Value,
        describe: impl FnOnce(&mut Description<'_>),
    ) -> Change {
        // On a replica, a small hash may have expired fields, whose `HDEL` would name the old key.
        match value.tag == ValueType::Hash.tag() {
            true => Change::UNDESCRIBED,
            false => Change::of(cx, Reach::Keys, from, describe),
        }
    }

    #[inline]
    fn of(
        cx: &mut Context<'_, '_>,
        reach: Reach,
        key: &[u8],
        describe: impl FnOnce(&mut Description<'_>),
    ) -> Change {
        // A change within another one is a part of it.
        if !are_wanted(cx) || cx.access.change.is_some() {
            return Change::UNDESCRIBED;
        }
        match Description::of(cx, key, describe) {
            // The command must complete.
            Err(_) if cx.access.has_written => Change::UNDESCRIBED,
            described => Change(described.map(|it| it.map(|commands| (reach, commands)))),
        }
    }

    /// Runs `work`. If it writes, the commands stand for all its writes. Fails without running it
    /// if the commands did not fit into the memory of clients.
    #[inline]
    pub fn write<'c, 's, R>(
        self,
        cx: &mut Context<'c, 's>,
        work: impl FnOnce(&mut Context<'c, 's>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let described = self.0?;
        if let Some((reach, _)) = described {
            cx.access.change = Some(OpenChange { reach, first_note: None, is_removal: false });
        }
        let outcome = work(cx);
        if let Some((_, commands)) = described {
            let is_whole = outcome.is_ok() && cx.access.refused_write.is_none();
            end(cx, is_whole.then_some(commands));
        }
        outcome
    }
}

/// Ends the open change. It has no commands if it has failed.
fn end(cx: &mut Context<'_, '_>, commands: Option<Commands>) {
    let Some(OpenChange { first_note: Some(first), is_removal, .. }) = cx.access.change.take()
    else {
        return;
    };
    let keyspace = cx.keyspace().number();
    let state = cx.queue();
    match commands {
        Some(_) if is_removal => {}
        Some(commands) => state.describe(keyspace, Some(commands)),
        // Its writes were not taken back.
        None if state.notes().len() > first => state.describe(keyspace, None),
        None => {}
    }
}

/// Notes that the open change writes. `None` if there is none.
fn begin_write(cx: &mut Context<'_, '_>) -> Option<Reach> {
    let notes = cx.queue().notes().len();
    let change = cx.access.change.as_mut()?;
    change.first_note.get_or_insert(notes);
    Some(change.reach)
}

/// Called before the record of `key` is added to the open batch, if changes are [wanted](are_wanted).
pub(super) fn note_record(cx: &mut Context<'_, '_>, key: &[u8], effect: Effect<'_>) {
    let removal = || Some(Commands::of(&cmd("DEL").arg(key)));
    let commands = match (begin_write(cx), effect) {
        (None, effect) => whole(cx, key, effect),
        (Some(Reach::Keys), Effect::Remove) | (Some(Reach::Whole), Effect::Set { .. }) => return,
        (Some(_), Effect::Remove) => {
            cx.access.change.iter_mut().for_each(|change| change.is_removal = true);
            removal()
        }
        (Some(_), Effect::Set { .. }) => match cx.find(key, |_| ()) {
            Ok(Some(())) => return,
            Ok(None) => removal(),
            Err(_) => None,
        },
    };
    let keyspace = cx.keyspace().number();
    cx.queue().describe(keyspace, commands);
}

/// Called after elements of the large collection at `key` have changed, if changes are [wanted](are_wanted).
pub(super) fn note_elements(cx: &mut Context<'_, '_>, key: &[u8]) {
    if begin_write(cx).is_none() {
        let root = cx.find(key, Value::of).ok().flatten();
        let commands = root.and_then(|root| gathered(cx, key, &root));
        let keyspace = cx.keyspace().number();
        cx.queue().describe(keyspace, commands);
    }
    cx.queue().cover_elements();
}

/// The command for a whole value. `None` if the value cannot be read.
fn whole(cx: &mut Context<'_, '_>, key: &[u8], effect: Effect<'_>) -> Option<Commands> {
    match effect {
        Effect::Set { value, tag, expires_at } if is_root(tag) => {
            let expires_at = types::key_deadline(tag, value, expires_at);
            gathered(cx, key, &Value { bytes: value.to_vec(), tag, expires_at })
        }
        Effect::Set { tag, .. } if tag == ValueType::Hash.tag() => {
            Description::of(cx, key, |it| it.replace_record(effect)).ok()?
        }
        effect => records::whole(&cx.data().store, key, effect),
    }
}

/// As [`whole`], for the large collection with this root.
fn gathered(cx: &mut Context<'_, '_>, key: &[u8], root: &Value) -> Option<Commands> {
    if let Some(commands) = sparse(cx, key, root) {
        let described = Description::of(cx, key, |it| {
            commands.into_iter().for_each(|command| it.add(command));
            if root.expires_at.is_some() {
                it.set_deadline(root.expires_at);
            }
        });
        return described.ok()?;
    }
    let packed = cx.collections().packed(root).ok()?;
    Description::of(cx, key, |it| it.replace(packed.effect())).ok()?
}

/// The commands that load the stored chunks of a module type, if they are shorter than its whole value.
fn sparse(cx: &mut Context<'_, '_>, key: &[u8], root: &Value) -> Option<Vec<Command>> {
    if !is_module(root.tag) {
        return None;
    }
    let header = Header::of_root(&root.bytes)?;
    let mut chunks = Elements::in_parts(cx, CollectionId::of_root(&root.bytes)?, CHUNKS);
    if !header.has_short_commands(key, chunks.len().ok()?) {
        return None;
    }
    header.commands(key, &chunks.all().ok()?)
}
