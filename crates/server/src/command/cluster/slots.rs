//! `CLUSTER COUNTKEYSINSLOT` and `GETKEYSINSLOT`: the keys of a slot that this node has, led or
//! not.
//!
//! Keys are found by their hashes, not by their slots, so both look at all keys.

use std::ops::ControlFlow;
use std::sync::Arc;

use aryavarth_topology::Slot;

use super::sharded;
use crate::cluster::Clustered;
use crate::data::all_keys::{Asker, each_entry};
use crate::data::context::Context;
use crate::error::{CommandError, CommandResult, whole};
use crate::resp::{Args, Reply};
use crate::server::Server;
use crate::server::scope::Scope;

/// `CLUSTER COUNTKEYSINSLOT slot`
pub(in crate::command) fn count_keys_in_slot(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let cluster = sharded(cx)?;
    let number = whole(&args[2])?;
    let slot = slot(number).ok_or(CommandError::text("ERR Invalid slot"))?;
    if !is_here(cluster, slot) {
        reply.integer(0);
        return Ok(());
    }
    let asker = Asker::of(cx);
    cx.offload(reply, move |server, reply| {
        let mut count = 0;
        each_key(server, &asker, slot, |_| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        reply.integer(count);
        Ok(())
    })
}

/// `CLUSTER GETKEYSINSLOT slot count`
pub(in crate::command) fn get_keys_in_slot(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let cluster = sharded(cx)?;
    let number = whole(&args[2])?;
    let most = whole(&args[3])?;
    let (Some(slot), Ok(most)) = (slot(number), usize::try_from(most)) else {
        return Err(CommandError::text("ERR Invalid slot or number of keys"));
    };
    if most == 0 || !is_here(cluster, slot) {
        reply.array(0);
        return Ok(());
    }
    let asker = Asker::of(cx);
    cx.offload(reply, move |server, reply| {
        let mut keys: Vec<Vec<u8>> = Vec::new();
        each_key(server, &asker, slot, |key| {
            if keys.len() < most {
                keys.push(key.to_vec());
            }
            if keys.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        reply.array(keys.len());
        keys.iter().for_each(|key| reply.bulk(key));
        Ok(())
    })
}

fn slot(number: i64) -> Option<Slot> {
    u16::try_from(number).ok().and_then(Slot::new)
}

/// Whether this node has a replica of a slot's shard.
fn is_here(cluster: &Clustered, slot: Slot) -> bool {
    let shard = cluster.shards.slots().shard_of(slot);
    shard.is_some_and(|shard| cluster.shards.of(shard).group().is_some())
}

/// Shows all keys of a slot, until enough were seen.
fn each_key(
    server: &Arc<Server>,
    asker: &Asker,
    slot: Slot,
    mut show: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> CommandResult {
    let held = Scope::held(server);
    each_entry(server, asker, |entry| match Slot::of(entry.key) == slot && held.has(entry.key) {
        true => show(entry.key),
        false => ControlFlow::Continue(()),
    })
}
