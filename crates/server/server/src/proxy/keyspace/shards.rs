//! Identifies the shards that a request to a node covers, and verifies that the node is their
//! leader.

use aryavarth::Term;
use aryavarth_keyspace::scope::KeyScope;
use aryavarth_node::ClusterHandle;
use aryavarth_topology::{ShardId, ShardMap};

/// A shard ID together with its slot range, which changes when the shard is split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShardWithSlots {
    first: u16,
    last: u16,
    id: ShardId,
}

impl ShardWithSlots {
    /// The length of the encoding, in bytes.
    pub const LENGTH: usize = 6;

    pub fn all(map: ShardMap) -> impl Iterator<Item = ShardWithSlots> {
        map.shards().filter_map(move |id| {
            let (first, last) = map.shard_slots(id)?.into_inner();
            Some(ShardWithSlots { first, last, id })
        })
    }

    pub fn id(&self) -> ShardId {
        self.id
    }

    pub fn slot_count(&self) -> u64 {
        u64::from(self.last - self.first) + 1
    }

    /// Returns whether an entry of `sorted_shards` covers this shard's slots. That entry can be the
    /// shard itself, or the parent from which the shard was split.
    pub fn is_covered_by(&self, sorted_shards: &[ShardWithSlots]) -> bool {
        let earlier = &sorted_shards[..sorted_shards.partition_point(|it| it.first <= self.first)];
        earlier.last().is_some_and(|it| self.last <= it.last)
    }

    pub fn encode(&self) -> impl Iterator<Item = u8> + use<> {
        [self.id.0, self.first, self.last].into_iter().flat_map(u16::to_le_bytes)
    }

    pub fn decode(bytes: &[u8; ShardWithSlots::LENGTH]) -> ShardWithSlots {
        let number = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        ShardWithSlots { id: ShardId(number(0)), first: number(2), last: number(4) }
    }
}

/// Checks that this node leads all the given shards, with exactly the given slot ranges. Returns
/// the scope of keys in those shards and each shard's leadership term, or `None` if the check
/// fails.
///
/// If two calls return the same terms, no other node has led these shards in between.
pub(crate) fn verify_leadership(
    cluster: &ClusterHandle,
    shards: &[ShardWithSlots],
) -> Option<(KeyScope, Vec<Term>)> {
    let map = cluster.shards.slots().shard_map()?;
    let known: Vec<ShardWithSlots> = ShardWithSlots::all(map).collect();
    let term = |named: &ShardWithSlots| {
        known.binary_search(named).ok()?;
        Some(cluster.shards.get(named.id).lease()?.term)
    };
    let terms = shards.iter().map(term).collect::<Option<_>>()?;
    let scope = KeyScope::from_shards(map, |id| {
        shards.binary_search_by_key(&id, ShardWithSlots::id).is_ok()
    });
    Some((scope, terms))
}
