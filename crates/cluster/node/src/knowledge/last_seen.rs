//! Stores the last heartbeat of each node, and detects when two processes claim to be the same
//! node.
//!
//! A heartbeat from a new process can mean either that the node has restarted or that its directory
//! was copied. The two cases are distinguished by whether the old process keeps sending heartbeats:
//!
//! ```text
//!  heartbeats arrive from process A, and then from process B
//!      ├─ A stops sending ─▶ the node has restarted, so B is accepted
//!      └─ A keeps sending ─▶ B runs on a copied directory and must exit
//! ```
//!
//! # Invariants
//! - A heartbeat that arrives after a newer one from the same process changes nothing.
//! - A process that has been replaced by another is never accepted again.
//! - A report about a group is ignored if a newer membership of that group is known, because the
//!   heartbeat may have been sent before the change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aryavarth_topology::{NodeId, Reachability, ShardId};
use tokio::time::Instant;

use crate::messages::{Heartbeat, LeaderReport};

/// Number of additional heartbeats that must arrive to prove that a node's original process is
/// still running. A single heartbeat could just be an old message that arrived late.
const HEARTBEATS_TO_PROVE_ALIVE: u32 = 2;

/// The last heartbeat of each node.
#[derive(Debug, Default)]
pub struct HeartbeatTracker {
    nodes: BTreeMap<NodeId, NodeRecord>,
    /// The newest known membership of each group, identified by the leader's term and the
    /// configuration's log index. Leaders of different terms may report different indexes for the
    /// same membership.
    memberships: BTreeMap<u16, (u64, Option<u64>)>,
    /// A counter that increases when a node's health changes or a leader's report changes
    /// [significantly](LeaderReport::is_equivalent_to). Every increase makes the meta group's
    /// leader re-examine all shards, so ordinary writes and repeated reports must not affect the
    /// counter.
    revision: u64,
}

#[derive(Debug)]
struct NodeRecord {
    heartbeat: Heartbeat,
    /// The sequence number of the heartbeat that delivered the stored group reports, or `None` if
    /// this node has modified the reports since.
    led_as_in: Option<u64>,
    at: Instant,
    /// The start of the current uninterrupted series of heartbeats.
    since: Instant,
    /// How long the node was silent before its current series of heartbeats began.
    away: Duration,
    /// The run ids of the node's earlier processes.
    replaced: BTreeSet<u64>,
    challenger: Option<Challenger>,
}

/// A second process that claims the same node identity as the one already known.
#[derive(Debug)]
struct Challenger {
    run: u64,
    since: Instant,
    /// The arrival time of the last heartbeat from the challenger, which is a second process that
    /// claims the node's identity.
    at: Instant,
    /// Number of heartbeats received from the node's original process since a second process
    /// claimed the same identity.
    answers: u32,
}

/// The outcome of recording a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeartbeatOutcome {
    /// The heartbeat was accepted as the node's most recent one.
    Newest,
    /// The heartbeat was out of date, or came from a process that has not been confirmed as the
    /// node.
    Ignored,
    /// The sender is an impostor, because a different process is running as this node.
    Impostor,
}

impl HeartbeatTracker {
    /// Records a heartbeat. `gap` is how long a node may be silent before it counts as offline.
    pub fn record_heartbeat(
        &mut self,
        node: NodeId,
        mut heartbeat: Heartbeat,
        now: Instant,
        gap: Duration,
    ) -> HeartbeatOutcome {
        heartbeat.led.retain(|led| self.record_membership(led));
        let before = self.nodes.get(&node).map(|record| &record.heartbeat);
        let is_same = |it: &Heartbeat| {
            it.run == heartbeat.run
                && it.health() == heartbeat.health()
                && it.stopped == heartbeat.stopped
                && it.probes == heartbeat.probes
                && it.secrets == heartbeat.secrets
                && it.certificates == heartbeat.certificates
                && it.differences == heartbeat.differences
                && it.has_corrupt_records == heartbeat.has_corrupt_records
                && it.cut_off_from == heartbeat.cut_off_from
                && it.backup_problem == heartbeat.backup_problem
                && it.second_cluster == heartbeat.second_cluster
        };
        let has_same_reports = |it: &Heartbeat| {
            heartbeat.led_as_in.is_some() || are_equivalent(&it.led, &heartbeat.led)
        };
        if !before.is_some_and(|it| is_same(it) && has_same_reports(it)) {
            self.revision += 1;
        }
        let Some(record) = self.nodes.get_mut(&node) else {
            self.nodes.insert(node, NodeRecord::new(heartbeat, now));
            return HeartbeatOutcome::Newest;
        };
        if record.replaced.contains(&heartbeat.run) {
            return HeartbeatOutcome::Impostor;
        }
        if record.heartbeat.run == heartbeat.run {
            return record.record_next(heartbeat, now, gap);
        }
        let silent = now.duration_since(record.at);
        match &mut record.challenger {
            Some(challenger) if challenger.run == heartbeat.run => {
                if challenger.answers >= HEARTBEATS_TO_PROVE_ALIVE {
                    return HeartbeatOutcome::Impostor;
                }
                if silent < gap && !record.heartbeat.leaving {
                    challenger.at = now;
                    return HeartbeatOutcome::Ignored;
                }
                record.replace(heartbeat, now);
                HeartbeatOutcome::Newest
            }
            // The original process has announced its shutdown or has been silent for long enough,
            // so this is a restart.
            _ if silent >= gap || record.heartbeat.leaving => {
                record.replace(heartbeat, now);
                HeartbeatOutcome::Newest
            }
            _ => {
                let run = heartbeat.run;
                record.challenger = Some(Challenger { run, since: now, at: now, answers: 0 });
                HeartbeatOutcome::Ignored
            }
        }
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the sequence number of the heartbeat from which the stored group reports of `node`
    /// were taken. Returns `None` unless they came from the process identified by `run_id`.
    pub fn last_report_sequence(&self, node: NodeId, run_id: u64) -> Option<u64> {
        self.nodes.get(&node).filter(|record| record.heartbeat.run == run_id)?.led_as_in
    }

    /// Forgets all nodes for which `is_known` is false.
    pub fn retain(&mut self, is_known: impl Fn(NodeId) -> bool) {
        self.nodes.retain(|node, _| is_known(*node));
    }

    pub fn heartbeats(&self) -> impl Iterator<Item = (NodeId, &Heartbeat)> {
        self.nodes.iter().map(|(node, record)| (*node, &record.heartbeat))
    }

    /// Updates a node's stored heartbeat with a newer report about a group that it leads.
    pub fn update_leader_report(&mut self, node: NodeId, newer: LeaderReport) {
        if !self.record_membership(&newer) {
            return;
        }
        let Some(record) = self.nodes.get_mut(&node) else { return };
        (record.led_as_in, self.revision) = (None, self.revision + 1);
        match record.heartbeat.led.iter_mut().find(|led| led.shard == newer.shard) {
            Some(led) if led.term <= newer.term => *led = newer,
            Some(_) => {}
            None => record.heartbeat.led.push(newer),
        }
    }

    /// Records the membership of a group. Returns false if a newer one is known.
    fn record_membership(&mut self, led: &LeaderReport) -> bool {
        let reported = (led.term, led.config);
        let newest = self.memberships.entry(led.shard).or_default();
        *newest = reported.max(*newest);
        reported == *newest
    }

    /// Discards all reports about a group.
    pub fn forget_group(&mut self, shard: u16) {
        for record in self.nodes.values_mut() {
            if record.heartbeat.led.extract_if(.., |led| led.shard == shard).count() > 0 {
                (record.led_as_in, self.revision) = (None, self.revision + 1);
            }
        }
    }

    /// Returns when `node` was last seen, and when its current uninterrupted series of heartbeats
    /// began.
    pub fn last_seen_and_online_since(&self, node: NodeId) -> Option<(Instant, Instant)> {
        self.nodes.get(&node).map(|record| (record.at, record.since))
    }

    /// Returns how long `node` was silent before it last came back.
    pub fn last_downtime(&self, node: NodeId) -> Option<Duration> {
        self.nodes.get(&node).map(|record| record.away)
    }

    /// Returns whether any process of `node`, accepted or not, was seen within `timeout` and is not
    /// shutting down.
    pub fn is_running(&self, node: NodeId, now: Instant, timeout: Duration) -> bool {
        let Some(record) = self.nodes.get(&node) else { return false };
        let is_recent = |at: Instant| now.duration_since(at) < timeout;
        let is_challenged = record.challenger.as_ref().is_some_and(|other| is_recent(other.at));
        is_challenged || (is_recent(record.at) && !record.heartbeat.leaving)
    }

    /// Returns whether a node's original process kept running after a second process appeared with
    /// the same identity. This means that the node's data directory was copied.
    pub fn has_duplicate_process(&self, node: NodeId) -> bool {
        let challenger = self.nodes.get(&node).and_then(|record| record.challenger.as_ref());
        challenger.is_some_and(|challenger| challenger.answers >= HEARTBEATS_TO_PROVE_ALIVE)
    }

    /// Returns whether `node` was seen within the last `timeout`.
    pub fn was_seen_recently(&self, node: NodeId, now: Instant, timeout: Duration) -> bool {
        self.reachability(node, now, timeout) == Reachability::Reachable
    }

    /// Returns the last heartbeat of `node` if it is recent. `gap` is its maximum age.
    pub fn recent_heartbeat(
        &self,
        node: NodeId,
        now: Instant,
        gap: Duration,
    ) -> Option<&Heartbeat> {
        self.nodes
            .get(&node)
            .filter(|_| self.was_seen_recently(node, now, gap))
            .map(|it| &it.heartbeat)
    }

    pub fn reachability(&self, node: NodeId, now: Instant, timeout: Duration) -> Reachability {
        match self.nodes.get(&node) {
            Some(record) if now.duration_since(record.at) < timeout => Reachability::Reachable,
            _ => Reachability::Unreachable,
        }
    }
}

impl NodeRecord {
    fn new(heartbeat: Heartbeat, now: Instant) -> NodeRecord {
        NodeRecord {
            led_as_in: heartbeat.led_as_in.is_none().then_some(heartbeat.number),
            heartbeat,
            at: now,
            since: now,
            away: Duration::ZERO,
            replaced: BTreeSet::new(),
            challenger: None,
        }
    }

    fn record_next(
        &mut self,
        mut heartbeat: Heartbeat,
        now: Instant,
        gap: Duration,
    ) -> HeartbeatOutcome {
        if heartbeat.number <= self.heartbeat.number {
            return HeartbeatOutcome::Ignored;
        }
        if let Some(challenger) = &mut self.challenger {
            challenger.answers += 1;
            // Forget a competing process that appeared long ago, so that any later claim to this
            // node's identity is evaluated from scratch.
            if now.duration_since(challenger.since) > 20 * gap {
                self.challenger = None;
            }
        }
        if now.duration_since(self.at) >= gap {
            (self.since, self.away) = (now, now.duration_since(self.at));
        }
        self.at = now;
        match heartbeat.led_as_in {
            Some(_) => heartbeat.led = std::mem::take(&mut self.heartbeat.led),
            None => self.led_as_in = Some(heartbeat.number),
        }
        self.heartbeat = heartbeat;
        HeartbeatOutcome::Newest
    }

    fn replace(&mut self, heartbeat: Heartbeat, now: Instant) {
        self.replaced.insert(self.heartbeat.run);
        let replaced = std::mem::take(&mut self.replaced);
        let away = now.duration_since(self.at);
        *self = NodeRecord { replaced, away, ..NodeRecord::new(heartbeat, now) };
    }
}

fn are_equivalent(old: &[LeaderReport], new: &[LeaderReport]) -> bool {
    old.len() == new.len() && old.iter().zip(new).all(|(old, new)| old.is_equivalent_to(new))
}

/// Returns the leader of each shard and its report, according to the heartbeats of reachable nodes.
pub(crate) fn leaders<'n>(
    heartbeats: impl IntoIterator<Item = (NodeId, &'n Heartbeat)>,
    answers: impl Fn(NodeId) -> bool,
) -> BTreeMap<ShardId, (NodeId, &'n LeaderReport)> {
    let mut leaders: BTreeMap<ShardId, (NodeId, &LeaderReport)> = BTreeMap::new();
    for (node, heartbeat) in heartbeats {
        for led in heartbeat.led.iter().filter(|_| answers(node)) {
            let shard = ShardId(led.shard);
            if leaders.get(&shard).is_none_or(|(_, known)| known.term < led.term) {
                leaders.insert(shard, (node, led));
            }
        }
    }
    leaders
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(4);
    const GAP: Duration = Duration::from_secs(2);

    fn heartbeat(run: u64, number: u64) -> Heartbeat {
        Heartbeat { run, number, ..Heartbeat::default() }
    }

    /// Records heartbeats half a second apart, each given as a run id and a sequence number.
    fn receive(heartbeats: &[(u64, u64)]) -> Vec<HeartbeatOutcome> {
        let mut last_seen = HeartbeatTracker::default();
        let start = Instant::now();
        let at = |index: usize| start + Duration::from_millis(500) * u32::try_from(index).unwrap();
        let taken = heartbeats.iter().enumerate();
        taken
            .map(|(n, (run, number))| {
                last_seen.record_heartbeat(NODE, heartbeat(*run, *number), at(n), GAP)
            })
            .collect()
    }

    #[test]
    fn log_positions_change_the_revision_only_while_a_member_catches_up() {
        let changes_revision = |caught_up: &[u64], change: fn(&mut LeaderReport)| {
            let caught_up = caught_up.iter().copied().collect();
            let mut led = LeaderReport { voters: [4, 5].into(), caught_up, ..Default::default() };
            let mut last_seen = HeartbeatTracker::default();
            for number in 1..=2 {
                let heartbeat = Heartbeat { led: vec![led.clone()], ..heartbeat(1, number) };
                last_seen.record_heartbeat(NODE, heartbeat, Instant::now(), GAP);
                change(&mut led);
            }
            last_seen.revision() > 1
        };
        assert!(!changes_revision(&[4], |_| {}));
        assert!(!changes_revision(&[4, 5], |led| led.last = Some(9)));
        assert!(!changes_revision(&[4, 5], |led| led.lag = [(5, 1)].into()));
        assert!(changes_revision(&[4], |led| led.lag = [(5, 1)].into()));
        assert!(changes_revision(&[4, 5], |led| led.caught_up = [4].into()));
        assert!(changes_revision(&[4, 5], |led| led.silence_ms = [(5, 700)].into()));
        assert!(changes_revision(&[4, 5], |led| led.behind_ms = [(5, 3000)].into()));
        assert!(changes_revision(&[4, 5], |led| led.term += 1));
    }

    #[test]
    fn a_new_problem_changes_the_revision_without_new_reports() {
        let revision_after = |change: fn(&mut Heartbeat)| {
            let mut last_seen = HeartbeatTracker::default();
            let mut next = Heartbeat { led_as_in: Some(1), ..heartbeat(1, 2) };
            change(&mut next);
            last_seen.record_heartbeat(NODE, heartbeat(1, 1), Instant::now(), GAP);
            last_seen.record_heartbeat(NODE, next, Instant::now(), GAP);
            last_seen.revision()
        };
        assert_eq!(revision_after(|_| {}), 1);
        assert_eq!(revision_after(|it| it.disk_full = true), 2);
        assert_eq!(revision_after(|it| it.cut_off_from = BTreeSet::from([2])), 2);
        assert_eq!(revision_after(|it| it.backup_problem = Some("failed".into())), 2);
    }

    #[test]
    fn a_late_heartbeat_changes_nothing() {
        use HeartbeatOutcome::*;
        assert_eq!(
            receive(&[(1, 1), (1, 3), (1, 2), (1, 3), (1, 4)]),
            [Newest, Newest, Ignored, Ignored, Newest]
        );
    }

    #[test]
    fn late_heartbeats_of_the_previous_process_are_ignored() {
        use HeartbeatOutcome::*;
        let taken = receive(&[(1, 1), (2, 1), (1, 2), (2, 2), (2, 3), (2, 4), (2, 5), (1, 3)]);
        assert_eq!(taken[..2], [Newest, Ignored]);
        assert_eq!(taken[2], Newest);
        assert_eq!(taken[6..], [Newest, Impostor]);
    }

    #[test]
    fn of_two_processes_the_later_one_must_stop() {
        use HeartbeatOutcome::*;
        let taken = receive(&[(1, 1), (2, 1), (1, 2), (2, 2), (1, 3), (2, 3), (1, 4)]);
        assert_eq!(taken[4..], [Newest, Impostor, Newest]);
    }

    #[test]
    fn a_restart_is_distinguished_from_a_copy_once_the_first_process_goes_on() {
        let mut last_seen = HeartbeatTracker::default();
        let start = Instant::now();
        last_seen.record_heartbeat(NODE, heartbeat(1, 1), start, GAP);
        last_seen.record_heartbeat(NODE, heartbeat(2, 1), start + GAP / 2, GAP);
        assert!(last_seen.is_running(NODE, start + GAP, GAP), "the second process runs");
        assert!(!last_seen.is_running(NODE, start + GAP * 2, GAP));
        last_seen.record_heartbeat(NODE, heartbeat(1, 2), start + GAP / 2, GAP);
        assert!(!last_seen.has_duplicate_process(NODE), "this heartbeat may have been late");
        last_seen.record_heartbeat(NODE, heartbeat(1, 3), start + GAP, GAP);
        assert!(last_seen.has_duplicate_process(NODE));
    }

    #[test]
    fn a_silent_node_is_unreachable_until_its_next_heartbeat() {
        let mut last_seen = HeartbeatTracker::default();
        let start = Instant::now();
        last_seen.record_heartbeat(NODE, heartbeat(1, 1), start, GAP);
        assert_eq!(last_seen.reachability(NODE, start + GAP / 2, GAP), Reachability::Reachable);
        assert_eq!(last_seen.reachability(NODE, start + GAP, GAP), Reachability::Unreachable);
        last_seen.record_heartbeat(NODE, heartbeat(1, 2), start + GAP, GAP);
        assert_eq!(last_seen.last_seen_and_online_since(NODE), Some((start + GAP, start + GAP)));
        last_seen.record_heartbeat(NODE, heartbeat(1, 3), start + GAP * 3 / 2, GAP);
        assert_eq!(
            last_seen.last_seen_and_online_since(NODE),
            Some((start + GAP * 3 / 2, start + GAP))
        );
    }

    #[test]
    fn reports_from_before_a_membership_change_are_ignored() {
        let led = |term, config, voters: &[u64]| LeaderReport {
            shard: 3,
            term,
            config: Some(config),
            voters: voters.iter().copied().collect(),
            ..LeaderReport::default()
        };
        let mut last_seen = HeartbeatTracker::default();
        let start = Instant::now();
        let say = |last_seen: &mut HeartbeatTracker, number, led| {
            let heartbeat = Heartbeat { led: vec![led], ..heartbeat(1, number) };
            last_seen.record_heartbeat(NODE, heartbeat, start, GAP);
            let heartbeats = last_seen.heartbeats().flat_map(|(_, heartbeat)| &heartbeat.led);
            heartbeats.map(|led| led.voters.clone()).collect::<Vec<_>>()
        };
        assert_eq!(say(&mut last_seen, 1, led(5, 20, &[1, 2, 3])), [[1, 2, 3].into()]);
        last_seen.update_leader_report(NODE, led(5, 24, &[1, 3, 4]));
        // A heartbeat sent before the membership change is ignored.
        assert!(say(&mut last_seen, 2, led(5, 20, &[1, 2, 3])).is_empty());
        assert_eq!(say(&mut last_seen, 3, led(5, 24, &[1, 3, 4])), [[1, 3, 4].into()]);
        // The next leader may report the same membership with a different log index.
        assert_eq!(say(&mut last_seen, 4, led(6, 9, &[1, 3, 4])), [[1, 3, 4].into()]);
        last_seen.update_leader_report(NODE, led(5, 25, &[1, 2, 3]));
        assert_eq!(say(&mut last_seen, 5, led(6, 9, &[1, 3, 4])), [[1, 3, 4].into()]);
    }
}
