//! Presents the cluster in the form that Redis Cluster clients expect.
//!
//! ```text
//!  shard 3: leader b, voters a b c   ─▶   CLUSTER SLOTS    10923–16383: b
//!                                    ─▶   CLUSTER SHARDS   slots 10923 16383: b, a master
//!                                    ─▶   CLUSTER NODES    … b … master … 10923-16383
//! ```
//!
//! In Redis Cluster, a node is either a master or a replica of one master, and clients assume a
//! single role per address. An Aryavarth node, however, leads some shards and follows others. Every
//! node is therefore reported as the master of the slots that it leads, and followers are not
//! listed. All replies are derived from [`RedisView::slots`].

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::RangeInclusive;

use crate::node::{Node, NodeId, NodeName, NodeState};
use crate::reconcile::Reachability;
use crate::shards::ShardId;
use crate::slot::Slot;
use crate::topology::{Replicas, Topology};

/// One node's knowledge of the cluster, from which the Redis `CLUSTER` replies are built.
#[derive(Clone, Copy, Debug)]
pub struct RedisView<'v> {
    pub topology: &'v Topology,
    /// The current leader of each shard, where known.
    pub leaders: &'v BTreeMap<ShardId, NodeId>,
    /// The reachability of each node. Nodes that are not listed count as reachable.
    pub nodes: &'v BTreeMap<NodeId, Reachability>,
    /// Shards that are known to be unavailable.
    pub outages: &'v BTreeMap<ShardId, Outage>,
    /// The local node, which is producing the reply.
    pub myself: NodeId,
}

/// Why a shard is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The shard is electing a leader. Its slots are reported as `pfail`.
    Electing,
    /// The shard has lost its quorum. Its slots are reported as `fail`.
    NoMajority,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotsEntry<'v> {
    pub slots: RangeInclusive<u16>,
    /// The leader for these slots or, if none is known, a likely successor.
    pub master: NodeEndpoint<'v>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeEndpoint<'v> {
    pub id: NodeId,
    pub name: NodeName,
    pub host: &'v str,
    pub port: u16,
}

/// A shard as Redis defines it: one master and all the slots that it serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardEntry<'v> {
    pub slots: Vec<RangeInclusive<u16>>,
    pub master: NodeEndpoint<'v>,
    pub is_reachable: bool,
}

impl<'v> RedisView<'v> {
    /// Returns the entries of `CLUSTER SLOTS` in ascending order, merging adjacent ranges that have
    /// the same master.
    ///
    /// Shards without a known leader are included, because clients reject a slot map with gaps. One
    /// of the shard's voters is listed as its master, and will reply to requests with the reason
    /// for the outage.
    pub fn slots(&self) -> Vec<SlotsEntry<'v>> {
        let entry = |(shard, group): (ShardId, &'v Replicas)| {
            let slots = self.topology.shards().shard_slots(shard)?;
            Some(SlotsEntry { slots, master: self.endpoint(self.master(shard, group)?)? })
        };
        let mut entries: Vec<_> = self.topology.groups().filter_map(entry).collect();
        entries.sort_by_key(|entry| *entry.slots.start());
        entries.dedup_by(|next, last| {
            let continues =
                last.master == next.master && last.slots.end() + 1 == *next.slots.start();
            if continues {
                last.slots = *last.slots.start()..=*next.slots.end();
            }
            continues
        });
        entries
    }

    /// Returns the entries of `CLUSTER SHARDS`: one per node, including nodes without slots.
    pub fn shards(&self) -> Vec<ShardEntry<'v>> {
        let all = self.slots();
        let entry = |node: &Node| {
            let own = all.iter().filter(|entry| entry.master.id == node.id);
            let slots = own.map(|entry| entry.slots.clone()).collect();
            let is_reachable = self.is_reachable(node.id);
            Some(ShardEntry { slots, master: self.endpoint(node.id)?, is_reachable })
        };
        self.topology.nodes().filter_map(entry).collect()
    }

    /// Returns the text of `CLUSTER NODES`, with one line per node.
    pub fn nodes_text(&self) -> String {
        self.shards().iter().filter_map(|entry| self.line(entry)).map(|line| line + "\n").collect()
    }

    /// Returns the text of `CLUSTER INFO`.
    pub fn info_text(&self) -> String {
        let shards = self.topology.shards();
        let slots = |outage: Option<Outage>| -> usize {
            let such = shards.shards().filter(|shard| self.outage(*shard) == outage);
            such.filter_map(|shard| shards.shard_slots(shard)).map(|slots| slots.len()).sum()
        };
        let all = usize::from(Slot::COUNT);
        let ok = slots(None);
        let electing = slots(Some(Outage::Electing));
        let masters = self.shards().iter().filter(|entry| !entry.slots.is_empty()).count();
        let epoch = self.topology.epoch();
        let mut text = String::new();
        for (name, value) in [
            ("slots_assigned", all),
            ("slots_ok", ok),
            ("slots_pfail", electing),
            ("slots_fail", all - ok - electing),
            ("known_nodes", self.topology.nodes().len()),
            ("size", masters),
        ] {
            let _ = write!(text, "cluster_{name}:{value}\r\n");
        }
        let state = if ok == all { "ok" } else { "fail" };
        format!(
            "cluster_state:{state}\r\n{text}cluster_current_epoch:{epoch}\r\n\
             cluster_my_epoch:{epoch}\r\ncluster_stats_messages_sent:0\r\n\
             cluster_stats_messages_received:0\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n"
        )
    }

    /// Formats one line of `CLUSTER NODES`, without a trailing newline.
    fn line(&self, entry: &ShardEntry<'_>) -> Option<String> {
        let NodeEndpoint { id, name, .. } = entry.master;
        let node = self.topology.node(id)?;
        let range = |slots: &RangeInclusive<u16>| match (slots.start(), slots.end()) {
            (start, end) if start == end => format!(" {start}"),
            (start, end) => format!(" {start}-{end}"),
        };
        let slots: String = entry.slots.iter().map(range).collect();
        let myself = if id == self.myself { "myself," } else { "" };
        let failure = match self.health(node) {
            Reachability::Reachable => "",
            Reachability::Unreachable => ",fail?",
            Reachability::Lost => ",fail",
        };
        let link = if failure.is_empty() { "connected" } else { "disconnected" };
        let host = node.client.host();
        let port = node.client.port();
        let bus = node.peer.port();
        let is_number = host.parse::<std::net::IpAddr>().is_ok();
        let hostname = if is_number { String::new() } else { format!(",{host}") };
        let epoch = self.topology.epoch();
        Some(format!(
            "{name} {host}:{port}@{bus}{hostname} {myself}master{failure} - 0 0 {epoch} {link}{slots}"
        ))
    }

    /// Returns the node that clients should contact for a shard: its leader, or else a reachable
    /// voter, or else any voter.
    fn master(&self, shard: ShardId, group: &Replicas) -> Option<NodeId> {
        let voters = || group.voters.iter().copied();
        let leader =
            self.leaders.get(&shard).copied().filter(|&id| self.topology.node(id).is_some());
        leader.or_else(|| voters().find(|&id| self.is_reachable(id))).or_else(|| voters().next())
    }

    fn endpoint(&self, id: NodeId) -> Option<NodeEndpoint<'v>> {
        let node = self.topology.node(id)?;
        let name = NodeName::from_ids(self.topology.cluster_id(), id);
        Some(NodeEndpoint { id, name, host: node.client.host(), port: node.client.port() })
    }

    fn is_reachable(&self, id: NodeId) -> bool {
        self.topology.node(id).is_some_and(|node| self.health(node) == Reachability::Reachable)
    }

    /// Returns why a shard is unavailable, or `None` if it has both a leader and a quorum.
    fn outage(&self, shard: ShardId) -> Option<Outage> {
        let group = self.topology.replicas(shard)?;
        let reachable = group.voters.iter().filter(|id| self.is_reachable(**id)).count();
        if 2 * reachable <= group.voters.len() {
            return Some(Outage::NoMajority);
        }
        let leader = self.leaders.get(&shard).filter(|leader| self.is_reachable(**leader));
        let electing = leader.is_none().then_some(Outage::Electing);
        self.outages.get(&shard).copied().or(electing)
    }

    fn health(&self, node: &Node) -> Reachability {
        match node.state {
            _ if node.id == self.myself => Reachability::Reachable,
            NodeState::Gone => Reachability::Lost,
            _ => self.nodes.get(&node.id).copied().unwrap_or(Reachability::Reachable),
        }
    }
}

#[cfg(test)]
mod tests;
