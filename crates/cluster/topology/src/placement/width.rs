//! Computes the maximum shard width, in slot ranges, at which data can be spread evenly over the
//! hosts.
//!
//! ```text
//!  3 hosts   ├───── 1 ──────┤├──── 342 ─────┤├──── 684 ─────┤     of 1024 ranges
//!  4 hosts   ├──┤├──┤├──┤├──┤├──┤├──┤├──┤├──┤├──┤├──┤├──┤├──┤     three shards each
//! ```
//!
//! Having fewer shards is faster, because more clients share each Raft log entry. Shards are
//! therefore halved only until each host can be given roughly its fair share of the data in whole
//! shards. The calculation counts hosts rather than nodes, because nodes on one host share its
//! CPUs, and extra shards there would only add overhead.

use std::collections::BTreeSet;

use crate::mode::Mode;
use crate::node::{Node, NodeState};
use crate::slot::Slot;
use crate::topology::Topology;

/// Minimum number of masters that `redis-benchmark --cluster` requires.
const FEWEST_MASTERS: usize = 2;
/// With at most this many hosts, one shard per host is enough.
const FEW_HOSTS: usize = 3;
/// Minimum number of shards per host in larger clusters, which leaves room to balance skewed data
/// and load.
const SHARDS_PER_HOST: usize = 3;
/// Maximum share of the data that any one host may get, as a percentage of the mean share per host.
const MOST_PERCENT: usize = 115;
/// Shards with fewer slots than this are not split further just to improve balance.
const FEWEST_SLOTS: usize = 64;

/// Returns the maximum number of slot ranges that a shard should span, given the currently active
/// nodes.
pub fn max_ranges_per_shard(topology: &Topology) -> u16 {
    let map = topology.shards();
    let all = map.max_shards().get();
    let active: Vec<_> = topology.nodes().filter(|it| it.state == NodeState::Active).collect();
    let copies = usize::from(topology.replication_factor().get());
    // Splitting is pointless with fewer nodes than replicas, because all data stays on the first
    // node.
    if active.len() < copies || topology.mode() == Mode::Replicated {
        return all;
    }
    let zone = topology.leader_zone();
    let hosts = count_hosts(active.iter().copied());
    let preferred = count_hosts(active.iter().copied().filter(|it| it.is_in_zone(zone.as_ref())));
    let fewest = hosts.max(active.len().div_ceil(copies)).max(active.len().min(FEWEST_MASTERS));
    let suits = |width: usize, all: usize| {
        let is_narrow = width * usize::from(Slot::COUNT) < FEWEST_SLOTS * all;
        let is_even = divides(width, all, hosts) && divides(width, all, preferred);
        width <= all.div_ceil(fewest) && (is_narrow || is_even)
    };
    let widest = map.shards().map(|shard| map.slot_range_count(shard)).max().unwrap_or(all);
    let mut width = widest;
    if width == all && fewest >= FEW_HOSTS {
        width = all.div_ceil(3);
    }
    loop {
        // Allow a shard to own one more slot range than `width`, to account for rounding. Splitting
        // an odd number of ranges leaves one half with an extra range, and the same can happen when
        // that half is split again.
        if widest < all && width + 1 < widest && suits(usize::from(width) + 1, all.into()) {
            return width + 1;
        }
        if width == 1 || suits(width.into(), all.into()) {
            return width;
        }
        width = width.div_ceil(2);
    }
}

fn count_hosts<'t>(nodes: impl Iterator<Item = &'t Node>) -> usize {
    nodes.map(|node| node.peer.host()).collect::<BTreeSet<_>>().len()
}

/// Returns whether shards of the given width can be spread evenly enough over the hosts. `width` is
/// the number of slot ranges per shard, and `all` is the total number of slot ranges.
fn divides(width: usize, all: usize, hosts: usize) -> bool {
    if hosts <= 1 {
        return true;
    }
    let of_busiest = all.div_ceil(hosts * width);
    (hosts <= FEW_HOSTS || of_busiest >= SHARDS_PER_HOST)
        && of_busiest * width * hosts * 100 <= all * MOST_PERCENT
}
