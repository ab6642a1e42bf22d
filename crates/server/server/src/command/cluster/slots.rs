//! `CLUSTER COUNTKEYSINSLOT` and `CLUSTER GETKEYSINSLOT`, which report the keys that this node
//! stores for a slot, whether or not it leads the slot's shard.

use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::all_keys;
use aryavarth_node::ClusterHandle;
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::Slot;

use super::sharded;
use crate::run::ServerContext;

/// `CLUSTER COUNTKEYSINSLOT slot`
pub(in crate::command) fn count_keys_in_slot(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let cluster = sharded(cx)?;
    let number = parse_integer(&args[2])?;
    let slot = slot(number).ok_or(CommandError::text("ERR Invalid slot"))?;
    if !has_local_replica(cluster, slot) {
        reply.integer(0);
        return Ok(());
    }
    all_keys::reply_with_slot_key_count(&mut cx.data_context(), slot, reply)
}

/// `CLUSTER GETKEYSINSLOT slot count`
pub(in crate::command) fn get_keys_in_slot(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let cluster = sharded(cx)?;
    let number = parse_integer(&args[2])?;
    let most = parse_integer(&args[3])?;
    let (Some(slot), Ok(most)) = (slot(number), usize::try_from(most)) else {
        return Err(CommandError::text("ERR Invalid slot or number of keys"));
    };
    if most == 0 || !has_local_replica(cluster, slot) {
        reply.array_header(0);
        return Ok(());
    }
    all_keys::reply_with_slot_keys(&mut cx.data_context(), slot, most, reply)
}

fn slot(number: i64) -> Option<Slot> {
    u16::try_from(number).ok().and_then(Slot::new)
}

/// Returns whether this node holds a replica of the shard that owns `slot`.
fn has_local_replica(cluster: &ClusterHandle, slot: Slot) -> bool {
    let shard = cluster.shards.slots().shard_of(slot);
    shard.is_some_and(|shard| cluster.shards.get(shard).group().is_some())
}
