//! Restores the value of a key from a payload: of Redis' `DUMP`, of the command line, or of a backup. In a
//! backup, the root and the elements of a large collection come one by one.

use aryavarth::limits::MAX_KEY_LENGTH;
use aryavarth::{EntryRef, UnixMillis, ValueTag};
use aryavarth_topology::block::{self, LargePart};

use super::changes;
use super::context::{Context, Value};
use super::elements::Elements;
use super::key::IfTaken;
use super::write::Event;
use crate::acl::Opening;
use crate::clients::memory::Charge;
use crate::config::{KeyEvents, Switch};
use crate::error::{CommandError, CommandResult};
use crate::value::elements::{CollectionId, ElementRef, MainParts, Part, read_owner};
use crate::value::rdb::{self, DumpError};
use crate::value::time_to_live::Now;
use crate::value::types::{self, ValueType};

/// The length of an element in a payload, about.
const BYTES_OF_ELEMENT: usize = 16;
/// Maximum memory for a value that is unpacked on the worker, in bytes.
const MAX_UNPACKED_ON_WORKER: usize = 1 << 20;

const RESTORE: Event = (KeyEvents::GENERIC, "restore");

const IN_USE: CommandError =
    CommandError::retry("TRYAGAIN Another command uses the collection; nothing was written");

/// See [`KeyAt::restore`](super::key::KeyAt::restore).
pub(super) fn restore(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    payload: &[u8],
    if_taken: IfTaken,
    deadline: impl FnOnce(Now) -> Result<Option<UnixMillis>, CommandError>,
) -> CommandResult {
    let part = block::open_part(payload).transpose();
    let part = part.map_err(|_| CommandError::because(DumpError::VersionOrChecksum))?;
    if let Some(LargePart::Element(value)) = &part {
        return restore_element(cx, key, value.as_deref());
    }
    // A long payload would delay the other clients of this thread.
    cx.work().expect_elements((payload.len() / BYTES_OF_ELEMENT) as u64)?;
    if if_taken == IfTaken::Keep && cx.exists(key)? {
        return Err(CommandError::text("BUSYKEY Target key name already exists."));
    }
    let expires_at = deadline(cx.beginning())?;
    if let Some(LargePart::Root(tag, bytes)) = part {
        return restore_root(cx, key, Value { bytes, tag, expires_at });
    }
    let mut charge = cx.server().charge(cx.session.sender);
    let (tag, bytes) = unpack(cx, payload, &mut charge)?;
    // An expired value removes the key, so a missing key needs no write.
    if expires_at.is_some_and(|at| at <= cx.now()) && !cx.exists(key)? {
        return Ok(());
    }
    cx.collections().put_whole(key, &Value { bytes, tag, expires_at }, RESTORE)
}

/// The value of a payload, as it is stored. The command line sends collections as they were stored.
fn unpack(
    cx: &mut Context<'_, '_>,
    payload: &[u8],
    charge: &mut Charge<'_>,
) -> Result<(ValueTag, Vec<u8>), CommandError> {
    let unpacked = match block::open_value(payload) {
        None => decode(cx, payload, charge)?,
        Some(Err(_)) => return Err(CommandError::because(DumpError::VersionOrChecksum)),
        // The elements of a large collection are not in the payload.
        Some(Ok((tag, bytes))) => types::is_valid(tag, &bytes).then_some((tag, bytes)),
    };
    unpacked.ok_or_else(|| CommandError::because(DumpError::Format))
}

/// The value of a payload of Redis. A short payload can have many elements; then the command runs on
/// another thread.
fn decode(
    cx: &mut Context<'_, '_>,
    payload: &[u8],
    charge: &mut Charge<'_>,
) -> Result<Option<(ValueTag, Vec<u8>)>, CommandError> {
    let longest = cx.server().config.hot().max_value_length();
    let (mut most, mut needed) = (MAX_UNPACKED_ON_WORKER, 0);
    loop {
        let decoded = rdb::decode_charged(payload, longest, &mut |bytes| {
            needed += bytes;
            needed <= most && charge.take(bytes)
        });
        if decoded == Err(DumpError::Memory) && needed > most {
            cx.work().expect_elements((needed / BYTES_OF_ELEMENT) as u64)?;
            (most, needed) = (usize::MAX, 0);
            continue;
        }
        let (mut object, clock) =
            (decoded.map_err(CommandError::because)?, cx.server().store.clock());
        if let Some(ids) = object.producer_ids() {
            let lost = rdb::Unsupported::Producers { streams: 1, ids };
            if cx.server().config.current().skip_unreadable == Switch::No {
                return Err(CommandError::because(format!(
                    "this server cannot keep {lost}; to restore the stream without it, set skip-unreadable"
                )));
            }
            tracing::warn!("skipped by RESTORE: {lost}");
        }
        object.convert_field_deadlines(|at| clock.at_time_of_day(UnixMillis(at)).0);
        return Ok(types::pack(object));
    }
}

/// Writes the root of a large collection, for `aryavarth cluster restore`. Its elements follow. If
/// another key has the same elements, as that of an interrupted restore before a `RENAME`, it is
/// removed: two keys never share elements.
fn restore_root(cx: &mut Context<'_, '_>, key: &[u8], root: Value) -> CommandResult {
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
    let Some((database, other)) = other else { return cx.put(key, &root, &[RESTORE]) };
    let is_shared = cx.in_database(database, |cx| {
        let root_of = |entry: EntryRef<'_>| CollectionId::of_record(entry.tag, entry.value);
        Ok::<bool, CommandError>(cx.look_up(other, root_of)?.flatten() == Some(id))
    })?;
    if !is_shared {
        return cx.put(key, &root, &[RESTORE]);
    }
    if cx.queue().locks().cover(other) {
        return Err(IN_USE);
    }
    cx.in_database(database, |cx| cx.open(other, Opening::Write))?;
    cx.limits().check_move(other, key, root.bytes.len())?;
    cx.write_together(|cx| {
        cx.in_database(database, |cx| cx.remove(other));
        cx.put(key, &root, &[RESTORE])
    })
}

/// Writes or removes an element of a large collection, for `aryavarth cluster restore`. The root was
/// restored before, and with it the owner.
fn restore_element(cx: &mut Context<'_, '_>, key: &[u8], value: Option<&[u8]>) -> CommandResult {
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

#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::command::client_for_tests::with_client;
    use crate::write_path::Locked;

    #[test]
    fn parts_of_a_backup_do_not_change_a_locked_collection() {
        with_client(|client, _| {
            client.run(&["SADD", "{a}locked", &"x".repeat(9000), "member"]);
            client.during(&["RESTORE", "{a}other", "0", ""], |cx, _| {
                let root = cx.value(b"{a}locked").unwrap().unwrap();
                let id = CollectionId::of_root(&root.bytes).unwrap();
                let element = id.named_key(Part::Names, b"member");
                let parts = [
                    (element.as_slice(), block::seal_element(&element, None)),
                    // The root would take the elements from the locked key.
                    (b"{a}other", block::seal_root(b"{a}other", &root.bytes, root.tag)),
                ];
                let restore_parts = |cx: &mut Context<'_, '_>| {
                    parts.each_ref().map(|(key, payload)| {
                        let done = restore(cx, key, payload, IfTaken::Replace, |_| Ok(None));
                        done.err().map(|error| error.to_string())
                    })
                };
                let lock = Arc::new(Locked::keys([&b"{a}locked"[..]]));
                cx.queue().locks().request(&lock);
                assert!(cx.queue().locks().try_grant(&lock));
                cx.queue().locks().set_collections(&lock, vec![id]);
                assert_eq!(restore_parts(cx), [(); 2].map(|()| Some(IN_USE.to_string())));
                cx.queue().locks().remove(&lock);
                assert_eq!(restore_parts(cx), [None, None]);
            });
            assert_eq!(client.run(&["SCARD", "{a}other"]), ":1\r\n");
            assert_eq!(client.run(&["EXISTS", "{a}locked"]), ":0\r\n");
        });
    }
}
