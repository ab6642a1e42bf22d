//! Counts and lists the keys that this node stores for a hash slot, whether or not it leads the
//! slot's shard.
//!
//! The index is not organized by slot, so both operations scan all keys.

use std::ops::ControlFlow;

use crate::Data;
use aryavarth_resp::{Reply, ReplyItemBuffer};
use aryavarth_topology::Slot;

use super::{ScanRequester, each_entry};
use crate::Context;
use crate::error::CommandResult;
use crate::scope::KeyScope;

/// Replies with the number of keys in a hash slot.
pub fn reply_with_slot_key_count(
    cx: &mut Context<'_, '_>,
    slot: Slot,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let asker = ScanRequester::from_context(cx);
    cx.offload(reply, move |data, reply| {
        let mut count = 0;
        each_key(data, &asker, slot, |_| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        reply.integer(count);
        Ok(())
    })
}

/// Replies with keys from a hash slot. `most` is the maximum number of keys to return.
pub fn reply_with_slot_keys(
    cx: &mut Context<'_, '_>,
    slot: Slot,
    most: usize,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let asker = ScanRequester::from_context(cx);
    cx.offload(reply, move |data, reply| {
        let mut keys = ReplyItemBuffer::new(reply);
        each_key(data, &asker, slot, |key| {
            if keys.count() < most {
                keys.next_item().bulk(key);
            }
            if keys.count() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        keys.write_array(reply);
        Ok(())
    })
}

/// Calls `show` for each key in a slot, stopping early if `show` returns `Break`.
fn each_key(
    data: &Data,
    asker: &ScanRequester,
    slot: Slot,
    mut show: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> CommandResult {
    let held = KeyScope::local_shards(data);
    each_entry(data, asker, |entry| {
        match Slot::for_key(entry.key) == slot && held.contains(entry.key) {
            true => show(entry.key),
            false => ControlFlow::Continue(()),
        }
    })
}
