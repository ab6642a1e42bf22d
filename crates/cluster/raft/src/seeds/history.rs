//! The guarantees of Raft, checked from outside against the disks of all nodes.
//!
//! - A term has one leader, and a new leader has all entries that were committed in earlier terms.
//! - All nodes commit the same entries. A majority has each on its disk by then, and keeps it.
//! - A configuration shares a set of voters with the previous one, and follows a committed one.
//! - While a node has a lease, no node leads a later term. Followers keep their promises.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryId, Term};
use aryavarth_topology::NodeId;

use super::node::{Entry, Node, Raft, id, place};
use crate::log::after;
use crate::protocol::Subject;
use crate::{Ballot, Choice, Membership, Payload, Ticket, Vote};

pub type Checked = Result<(), String>;

#[derive(Default)]
pub struct History {
    /// Each with the term of the node that first committed it.
    pub committed: Vec<(Entry, Term)>,
    pub leaders: BTreeMap<Term, usize>,
    pub configs: Vec<Arc<Membership>>,
    /// By node: the leader whose heartbeat it has last answered, and until when that one relies on it.
    promises: BTreeMap<NodeId, (NodeId, u64)>,
    /// The configuration that the current node used before its step.
    pub members_before_step: Arc<Membership>,
    /// Whether the current step has committed a configuration.
    pub has_new_config: bool,
}

impl History {
    pub fn note_leader(&mut self, nodes: &[Node], leader: usize, term: Term) -> Checked {
        if self.leaders.insert(term, leader).is_some() {
            return Err(format!("{term:?} has two leaders"));
        }
        let mut earlier = self.committed.iter().filter(|(_, committed_in)| *committed_in < term);
        match earlier.find(|(entry, _)| !nodes[leader].cached.has(entry.id)) {
            Some((entry, _)) => Err(format!("the leader of {term:?} lacks entry {}", entry.id)),
            None => Ok(()),
        }
    }

    /// A node has committed all entries up to `up_to`.
    pub fn note_commit(&mut self, nodes: &[Node], node: usize, up_to: EntryId) -> Checked {
        let own = &nodes[node];
        let entries = own.cached.from(after(own.applied.last)).iter();
        for entry in entries.take_while(|entry| entry.id.index <= up_to.index) {
            match self.committed.get(entry.id.index.0 as usize) {
                Some((known, _)) if known == entry => {}
                Some(_) => return Err(format!("node {node} commits another entry: {}", entry.id)),
                None => self.commit_first(nodes, node, entry)?,
            }
        }
        Ok(())
    }

    fn commit_first(&mut self, nodes: &[Node], leader: usize, entry: &Entry) -> Checked {
        let has_it = |node: &usize| nodes[*node].durable.has(entry.id);
        let holders: BTreeSet<_> = (0..nodes.len()).filter(has_it).map(id).collect();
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

    /// A node is about to remove its entries after `last`.
    pub fn check_removal(&self, node: &Node, last: Option<EntryId>) -> Checked {
        let is_committed = |entry: &&Entry| {
            let known = self.committed.get(entry.id.index.0 as usize);
            known.is_some_and(|(known, term)| known == *entry && *term <= node.cached.vote.term)
        };
        let mut removed = node.cached.log.iter().filter(|entry| entry.id.index >= after(last));
        match removed.find(is_committed) {
            Some(entry) => Err(format!("the committed entry {} is removed", entry.id)),
            None => Ok(()),
        }
    }

    /// A leader is about to append a configuration.
    pub fn check_change(&self, leader: &Node) -> Checked {
        let is_config = |entry: &&Entry| matches!(entry.payload, Payload::Members(_));
        match leader.cached.log.iter().rfind(is_config) {
            Some(last) if last.id.index.0 >= self.committed.len() as u64 => {
                Err(format!("a configuration follows the uncommitted one in {}", last.id))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the newest configuration in a node's log is the only one that it does not use yet.
    pub fn check_lag(&self, node: &Node) -> Checked {
        match node.raft.as_ref().and_then(|raft| raft.log().proven_committed()) {
            Some(entry) => Err(format!("a node is two configurations behind, from {entry}")),
            None => Ok(()),
        }
    }

    /// A node has changed its vote. A later term alone does not end its promise.
    pub fn note_vote(&mut self, node: NodeId, vote: Vote) {
        if matches!(vote.choice, Choice::Leader(_)) || vote.choice == Choice::Candidate(node) {
            self.promises.remove(&node);
        }
    }

    pub fn note_promise(&mut self, node: NodeId, (leader, lease): (NodeId, Duration), now: u64) {
        self.promises.insert(node, (leader, now + lease.as_millis() as u64 * 9 / 10));
    }

    /// A node has accepted the request of a sender with this lease.
    pub fn check_promise(
        &mut self,
        ticket: Ticket,
        (sender, lease): (NodeId, Duration),
        now: u64,
    ) -> Checked {
        let is_bound = self.promises.get(&ticket.to).is_some_and(|it| it.0 != sender && now < it.1);
        match ticket.subject {
            Subject::Heartbeat { .. } => self.note_promise(ticket.to, (sender, lease), now),
            Subject::Vote(Ballot::PreVote) if is_bound => {
                return Err(format!("node {} breaks its promise", ticket.to));
            }
            _ => {}
        }
        Ok(())
    }

    pub fn check_leases(&self, nodes: &[Node], now: u64) -> Checked {
        let Some((newest, _)) = self.leaders.last_key_value() else { return Ok(()) };
        match nodes.iter().position(|it| it.cached.vote.term < *newest && it.has_lease(now)) {
            Some(node) => Err(format!("node {node} has a lease, and {newest:?} a leader")),
            None => Ok(()),
        }
    }
}

/// Checks that a majority would still use the configuration of `leader` after a power failure.
pub fn check_commit_is_saved(nodes: &[Node], leader: &Raft) -> Checked {
    // After a snapshot, the entry of the configuration is not known. The first one needs no commit.
    let config = leader
        .log()
        .committed_config()
        .filter(|it| it.index.0 > 0 && Some(*it) > leader.log().purged());
    let has_saved = |node: &&NodeId| {
        let disk = &nodes[place(**node)].durable;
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
