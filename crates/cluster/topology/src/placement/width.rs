//! How many ranges a shard may have, so that the hosts can get even shares.
//!
//! ```text
//!  3 hosts   ├───── 1 ──────┤├──── 342 ─────┤├──── 684 ─────┤     of 1024 ranges
//!  4 hosts   ├──┤├──┤├──┤├──┤├──┤├──┤├──┤├──┤├──┤├──┤├──┤├──┤     three shards each
//! ```
//!
//! Few shards are fast, because more clients share a log entry. So shards are halved only until a
//! whole number of them is close to the share of a host. Nodes on one host share its CPUs, so
//! more shards there would only add cost.

use std::collections::BTreeSet;

use crate::mode::Mode;
use crate::node::{Node, NodeState};
use crate::slot::Slot;
use crate::topology::Topology;

/// `redis-benchmark --cluster` needs this many masters.
const FEWEST_MASTERS: usize = 2;
/// Up to this many hosts, one shard for each is enough.
const FEW_HOSTS: usize = 3;
/// The fewest shards for each of more hosts, so that uneven data and load can be balanced.
const SHARDS_PER_HOST: usize = 3;
/// The most that a host may get, in percent of the mean.
const MOST_PERCENT: usize = 115;
/// A shard with fewer slots is not split for even shares.
const FEWEST_SLOTS: usize = 64;

/// The most ranges that a shard should have with the active nodes.
pub fn wanted_width(topology: &Topology) -> u16 {
    let map = topology.shards();
    let all = map.most().get();
    let active: Vec<_> = topology.nodes().filter(|it| it.state == NodeState::Active).collect();
    let copies = usize::from(topology.replication_factor().get());
    // With too few nodes, everything is on the first one anyway.
    if active.len() < copies || topology.mode() == Mode::Replicated {
        return all;
    }
    let zone = topology.leader_zone();
    let hosts = count_hosts(active.iter().copied());
    let preferred = count_hosts(active.iter().copied().filter(|it| it.is_in(zone.as_ref())));
    let fewest = hosts.max(active.len().div_ceil(copies)).max(active.len().min(FEWEST_MASTERS));
    let suits = |width: usize, all: usize| {
        let is_narrow = width * usize::from(Slot::COUNT) < FEWEST_SLOTS * all;
        let is_even = divides(width, all, hosts) && divides(width, all, preferred);
        width <= all.div_ceil(fewest) && (is_narrow || is_even)
    };
    let widest = map.shards().map(|shard| map.width(shard)).max().unwrap_or(all);
    let mut width = widest;
    if width == all && fewest >= FEW_HOSTS {
        width = all.div_ceil(3);
    }
    loop {
        // A sibling of the widest shard may have been one range wider, and so may its halves.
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

/// Whether shards of this width divide `all` ranges evenly among hosts.
fn divides(width: usize, all: usize, hosts: usize) -> bool {
    if hosts <= 1 {
        return true;
    }
    let of_busiest = all.div_ceil(hosts * width);
    (hosts <= FEW_HOSTS || of_busiest >= SHARDS_PER_HOST)
        && of_busiest * width * hosts * 100 <= all * MOST_PERCENT
}
