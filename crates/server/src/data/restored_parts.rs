//! Restores large collections, whose roots and elements come one by one.

use aryavarth::EntryRef;
use aryavarth::limits::MAX_KEY_LENGTH;

use super::changes;
use super::context::{Context, Value};
use super::elements::Elements;
use crate::acl::Opening;
use crate::error::{CommandError, CommandResult};
use crate::value::elements::{CollectionId, ElementRef, MainParts, Part, read_owner};
use crate::value::rdb::DumpError;
use crate::value::types::ValueType;

const IN_USE: CommandError =
    CommandError::retry("TRYAGAIN Another command uses the collection; nothing was written");

/// Writes the root of a large collection, for `aryavarth cluster restore`. Its elements follow. If
/// another key has the same elements, as that of an interrupted restore before a `RENAME`, it is
/// removed: two keys never share elements.
pub(crate) fn restore_root(cx: &mut Context<'_, '_>, key: &[u8], root: Value) -> CommandResult {
    let id = CollectionId::of_root(&root.bytes)
        .filter(|id| id.shares_slot_with(key) && ValueType::of(root.tag).is_some())
        .ok_or(CommandError::because(DumpError::Format))?;
    cx.see_uncommitted();
    let parts = MainParts::only(Part::Owner);
    let owner = Elements::in_parts(cx, id, parts).get(Part::Owner, &[])?;
    let other = owner.as_deref().and_then(read_owner).and_then(|(keyspace, other)| {
        let database = cx.server().databases.of_keyspace(keyspace)?;
        let is_same = (database, other) == (cx.turn.database, key);
        (!is_same).then_some((database, other))
    });
    let Some((database, other)) = other else { return cx.put(key, &root) };
    let is_shared = cx.in_database(database, |cx| {
        let root_of = |entry: EntryRef<'_>| CollectionId::of_record(entry.tag, entry.value);
        Ok::<bool, CommandError>(cx.look_up(other, root_of)?.flatten() == Some(id))
    })?;
    if !is_shared {
        return cx.put(key, &root);
    }
    if cx.queue().locks().cover(other) {
        return Err(IN_USE);
    }
    cx.in_database(database, |cx| cx.open(other, Opening::Write))?;
    cx.limits().check_move(other, key, root.bytes.len())?;
    cx.write_together(|cx| {
        cx.in_database(database, |cx| cx.remove(other));
        cx.put(key, &root)
    })
}

/// Writes or removes an element of a large collection, for `aryavarth cluster restore`. The root was
/// restored before, and with it the owner.
pub(crate) fn restore_element(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    value: Option<&[u8]>,
) -> CommandResult {
    let id = CollectionId::of_element(key).filter(|id| {
        // The log would refuse a longer key, with the writes of other clients in the same batch.
        let element = ElementRef { key, value: value.unwrap_or_default() };
        key.len() <= MAX_KEY_LENGTH && id.has(key) && (value.is_none() || element.is_valid())
    });
    let id = id.ok_or(DumpError::Format).map_err(CommandError::because)?;
    if cx.queue().locks().cover_collection(id) {
        return Err(IN_USE);
    }
    if key != id.key(Part::Owner, &[]) {
        cx.limits().check_elements(1, key.len() + value.map_or(0, <[u8]>::len))?;
        let (is_described, keyspace) = (changes::are_wanted(cx), cx.keyspace().number());
        let state = cx.queue();
        state.stage_element(key, value);
        if is_described {
            // The key of the collection is unknown here.
            state.describe(keyspace, None);
        }
        state.drop_summary(id);
        let batch = state.open_batch();
        cx.depend_on(batch);
    }
    Ok(())
}
