//! Checks Raft's safety guarantees externally, by inspecting the disks of all nodes.
//!
//! - Each term has at most one leader, and a new leader has every entry committed in earlier terms.
//! - All nodes commit the same entries. An entry is durable on a majority when it commits, and is
//!   never removed afterwards.
//! - Each configuration shares a voter set with the previous one, which must already be committed.
//! - While a node holds a lease, there is no leader in a later term, and followers honor the leases
//!   that they have granted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryId, Term};
use aryavarth_topology::NodeId;

use super::node::{Entry, Node, Raft, node_id_at, node_position};
use crate::log::index_after;
use crate::protocol::RequestSummary;
use crate::{ElectionKind, Membership, Payload, RequestTicket, Vote, VoteChoice};

pub type CheckResult = Result<(), String>;

#[derive(Default)]
pub struct History {
    /// All committed entries, each paired with the term of the node that first committed it.
    pub committed: Vec<(Entry, Term)>,
    pub leaders: BTreeMap<Term, usize>,
    pub configs: Vec<Arc<Membership>>,
    /// For each node, the leader whose heartbeat it last acknowledged and the time until which that
    /// leader relies on the lease.
    promises: BTreeMap<NodeId, (NodeId, u64)>,
    /// The configuration that the node being stepped was using before the current step.
    pub members_before_step: Arc<Membership>,
    /// Whether the current step has committed a configuration.
    pub has_new_config: bool,
}

impl History {
    pub fn record_leader(&mut self, nodes: &[Node], leader: usize, term: Term) -> CheckResult {
        if self.leaders.insert(term, leader).is_some() {
            return Err(format!("{term:?} has two leaders"));
        }
        let mut earlier = self.committed.iter().filter(|(_, committed_in)| *committed_in < term);
        match earlier.find(|(entry, _)| !nodes[leader].cached.contains_entry(entry.id)) {
            Some((entry, _)) => Err(format!("the leader of {term:?} lacks entry {}", entry.id)),
            None => Ok(()),
        }
    }

    /// Records and validates that a node has committed all entries up to the given one.
    pub fn record_commit(&mut self, nodes: &[Node], node: usize, up_to: EntryId) -> CheckResult {
        let own = &nodes[node];
        let entries = own.cached.entries_from(index_after(own.applied.last)).iter();
        for entry in entries.take_while(|entry| entry.id.index <= up_to.index) {
            match self.committed.get(entry.id.index.0 as usize) {
                Some((known, _)) if known == entry => {}
                Some(_) => return Err(format!("node {node} commits another entry: {}", entry.id)),
                None => self.commit_first(nodes, node, entry)?,
            }
        }
        Ok(())
    }

    fn commit_first(&mut self, nodes: &[Node], leader: usize, entry: &Entry) -> CheckResult {
        let has_it = |node: &usize| nodes[*node].durable.contains_entry(entry.id);
        let holders: BTreeSet<_> = (0..nodes.len()).filter(has_it).map(node_id_at).collect();
        let is_majority =
            |set: &BTreeSet<NodeId>| 2 * set.intersection(&holders).count() > set.len();
        let mut used = std::iter::once(&self.members_before_step).chain(self.configs.last());
        if !used.any(|members| members.voter_sets().iter().all(is_majority)) {
            return Err(format!("no majority has the committed entry {} on disk", entry.id));
        }
        if let Payload::Members(members) = &entry.payload {
            let shares_a_set = |before: &Arc<Membership>| {
                before.voter_sets().iter().any(|set| members.voter_sets().contains(set))
            };
            if !self.configs.last().is_none_or(shares_a_set) {
                return Err(format!("entry {} replaces all sets of voters at once", entry.id));
            }
            self.has_new_config = true;
            self.configs.push(Arc::clone(members));
        }
        self.committed.push((entry.clone(), nodes[leader].cached.vote.term));
        Ok(())
    }

    /// Checks that `node` can remove its entries after `last` without losing a committed entry.
    pub fn check_truncation(&self, node: &Node, last: Option<EntryId>) -> CheckResult {
        let is_committed = |entry: &&Entry| {
            let known = self.committed.get(entry.id.index.0 as usize);
            known.is_some_and(|(known, term)| known == *entry && *term <= node.cached.vote.term)
        };
        let mut removed =
            node.cached.log.iter().filter(|entry| entry.id.index >= index_after(last));
        match removed.find(is_committed) {
            Some(entry) => Err(format!("the committed entry {} is removed", entry.id)),
            None => Ok(()),
        }
    }

    /// Checks that the previous configuration is committed before `leader` appends a new one.
    pub fn check_membership_change(&self, leader: &Node) -> CheckResult {
        let is_config = |entry: &&Entry| matches!(entry.payload, Payload::Members(_));
        match leader.cached.log.iter().rfind(is_config) {
            Some(last) if last.id.index.0 >= self.committed.len() as u64 => {
                Err(format!("a configuration follows the uncommitted one in {}", last.id))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a node's active configuration is at most one change behind its log.
    pub fn check_config_lag(&self, node: &Node) -> CheckResult {
        match node.raft.as_ref().and_then(|raft| raft.log().implicitly_committed_config()) {
            Some(entry) => Err(format!("a node is two configurations behind, from {entry}")),
            None => Ok(()),
        }
    }

    /// Records that a node has changed its vote. Merely moving to a later term does not release the
    /// node from a lease that it has granted.
    pub fn record_vote(&mut self, node: NodeId, vote: Vote) {
        if matches!(vote.choice, VoteChoice::Leader(_))
            || vote.choice == VoteChoice::Candidate(node)
        {
            self.promises.remove(&node);
        }
    }

    pub fn record_lease_grant(
        &mut self,
        node: NodeId,
        (leader, lease): (NodeId, Duration),
        now: u64,
    ) {
        self.promises.insert(node, (leader, now + lease.as_millis() as u64 * 9 / 10));
    }

    /// Checks that an accepted request does not violate a lease granted earlier. An accepted
    /// heartbeat is recorded as a new grant.
    pub fn check_lease_is_honored(
        &mut self,
        ticket: RequestTicket,
        (sender, lease): (NodeId, Duration),
        now: u64,
    ) -> CheckResult {
        let is_bound = self.promises.get(&ticket.to).is_some_and(|it| it.0 != sender && now < it.1);
        match ticket.subject {
            RequestSummary::Heartbeat { .. } => {
                self.record_lease_grant(ticket.to, (sender, lease), now)
            }
            RequestSummary::Vote(ElectionKind::PreVote) if is_bound => {
                return Err(format!("node {} breaks its promise", ticket.to));
            }
            _ => {}
        }
        Ok(())
    }

    pub fn check_leases(&self, nodes: &[Node], now: u64) -> CheckResult {
        let Some((newest, _)) = self.leaders.last_key_value() else { return Ok(()) };
        match nodes.iter().position(|it| it.cached.vote.term < *newest && it.has_lease(now)) {
            Some(node) => Err(format!("node {node} has a lease, and {newest:?} a leader")),
            None => Ok(()),
        }
    }
}

/// Checks that a majority of the nodes have durably recorded that the membership configuration of
/// `leader` is committed, so that they would still use it after a power failure.
pub fn check_commit_is_durable(nodes: &[Node], leader: &Raft) -> CheckResult {
    // Skip the initial configuration, because it does not need to be committed. Also skip a
    // configuration that came from a snapshot, because its log entry is unknown.
    let config = leader
        .log()
        .committed_config()
        .filter(|it| it.index.0 > 0 && Some(*it) > leader.log().last_purged());
    let has_saved = |node: &&NodeId| {
        let disk = &nodes[node_position(**node)].durable;
        disk.saved_commit.max(disk.base.last) >= config
    };
    match leader
        .members()
        .voter_sets()
        .iter()
        .all(|set| 2 * set.iter().filter(has_saved).count() > set.len())
    {
        true => Ok(()),
        false => Err(format!("no majority has saved the commit of {config:?}")),
    }
}
