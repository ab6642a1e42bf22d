//! Assesses the health of the cluster: which replicas are missing, which shards are down, and what
//! the operator can do about it.
//!
//! ```text
//!  heartbeats ─▶ meta group voter ─▶ health summary ─┬─▶ heartbeat responses to all nodes
//!                                                    ├─▶ CLUSTER INFO, /status
//!                                                    └─▶ CLUSTER STATUS, with statistics
//! ```
//!
//! The assessment is a pure function of the topology and the heartbeats, so that all status
//! commands give the same answer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aryavarth_replication::{Activity, Timeout, Timing};
use aryavarth_topology::{
    MAX_VOTERS, META_GROUP, Mode, NodeId, NodeState, Reachability, Replicas, ShardId, Topology,
    desired_placement,
};

use crate::messages::{Heartbeat, LeaderReport, ReplicaDivergence, SearchReadiness};
use crate::shared_clock::ClockOffset;
use crate::status::{
    ClusterCondition, ConnectionDiagnosis, HealthProblem, HealthSummary, MissingReplica,
    MissingReplicaReason, OutageReason, ReplicaSummary, ShardOutage,
};
use crate::timeouts::FAILURE_TIMEOUT;

/// How long a shard must be leaderless before it is reported as an outage. A normal election takes
/// less time than this.
const ELECTION: Timeout = Timeout::from_secs(2);
/// Maximum number of shards or links that a report lists individually.
const MAX_NAMED: usize = 8;

/// The advice shown for shards that have lost their quorum. Only the operator knows whether the
/// missing nodes still have their data, so the text covers both cases.
pub const LOST_MAJORITY_ADVICE: &str = "if too few of the missing nodes still have their data, run \
    `aryavarth cluster recover` on a survivor (docs/recovery.md); otherwise start or reconnect them";

/// The observations from which the cluster's health is assessed.
pub(crate) struct HealthObservations<'n> {
    pub topology: &'n Topology,
    pub timing: Timing,
    /// The last heartbeat of each node.
    pub heartbeats: BTreeMap<NodeId, &'n Heartbeat>,
    pub node_reachability: BTreeMap<NodeId, Reachability>,
    /// Time since the last heartbeat of each node.
    pub silent_for: BTreeMap<NodeId, Duration>,
    /// How long each leaderless shard has been without a leader.
    pub leaderless: BTreeMap<ShardId, Duration>,
    /// The leader of each shard, and its report.
    pub led: BTreeMap<ShardId, (NodeId, &'n LeaderReport)>,
    /// Nodes on which a new replica has stopped making progress, with the affected shard.
    pub stalled: BTreeMap<NodeId, ShardId>,
    /// The peer addresses of unaccepted processes, keyed by the ID of the node that each process
    /// claims to be.
    pub claimants: BTreeMap<NodeId, String>,
}

/// Uses the leader's report to determine why a follower does not count as a live replica. Returns
/// the reason, together with how long the follower has been unresponsive or how far it lags.
pub(crate) fn missing_replica_reason(
    led: &LeaderReport,
    node: NodeId,
    timing: Timing,
) -> Option<(MissingReplicaReason, Option<Duration>)> {
    let span =
        |millis: &BTreeMap<u64, u64>| millis.get(&node.0).copied().map(Duration::from_millis);
    match span(&led.silence_ms).filter(|silent| *silent >= timing.scale(FAILURE_TIMEOUT)) {
        Some(silent) => Some((MissingReplicaReason::Silent, Some(silent))),
        None if led.snapshots.contains_key(&node.0) => {
            Some((MissingReplicaReason::CatchingUp, None))
        }
        None => span(&led.behind_ms).map(|delay| (MissingReplicaReason::Behind, Some(delay))),
    }
}

/// Returns the nodes whose replicas are voters but are still catching up.
fn catching_up(copies: &ReplicaSummary) -> impl Iterator<Item = u64> {
    copies.missing.iter().filter(|copy| copy.reason.is_catching_up()).map(|copy| copy.node)
}

/// Returns the nodes whose data replicas are running but too far behind to stand in for a failed
/// replica. Unresponsive replicas are included, because their appends may just be timing out on a
/// slow link.
fn nodes_behind(copies: &BTreeMap<ShardId, ReplicaSummary>) -> BTreeSet<u64> {
    let of_data = copies.iter().filter(|(shard, _)| **shard != META_GROUP);
    let missing = of_data.flat_map(|(_, copies)| &copies.missing);
    let running = missing
        .filter(|it| it.reason.is_catching_up() || it.reason == MissingReplicaReason::Silent);
    running.map(|copy| copy.node).collect()
}

impl HealthObservations<'_> {
    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.node_reachability.get(&node) == Some(&Reachability::Reachable)
    }

    pub fn replica_summary(&self, shard: ShardId, group: &Replicas) -> ReplicaSummary {
        let led = self.led.get(&shard);
        // Prefer the leader's view of the voters, because the topology lags behind it during a
        // move.
        let voters: BTreeSet<NodeId> = match led {
            Some((_, led)) => led.voters.iter().copied().map(NodeId).collect(),
            None => group.voters.clone(),
        };
        let mut copies =
            ReplicaSummary { wanted: self.wanted(shard, &voters), ..ReplicaSummary::default() };
        for &node in &voters {
            match self.missing(shard, node) {
                None => copies.live.push(node.0),
                Some(missing) => copies.missing.push(missing),
            }
        }
        let live = copies.live.len();
        let voting = live + catching_up(&copies).count();
        if voting * 2 > voters.len() && live.saturating_sub(1) * 2 <= voters.len() {
            copies.stops_without.clone_from(&copies.live);
        }
        copies
    }

    /// Returns how many replicas a shard should have. The meta group can have up to five.
    fn wanted(&self, shard: ShardId, voters: &BTreeSet<NodeId>) -> usize {
        let factor = usize::from(self.topology.replication_factor().get());
        if shard == META_GROUP { factor.max(voters.len()) } else { factor }
    }

    /// Returns why the replica of `shard` on `node` does not count as live, or `None` if it does.
    fn missing(&self, shard: ShardId, node: NodeId) -> Option<MissingReplica> {
        let because = |reason, since: Option<Duration>| {
            let seconds = since.map(|since| since.as_secs());
            Some(MissingReplica { node: node.0, reason, seconds })
        };
        let state = self.topology.node(node).map(|node| node.state);
        let silent_for = self.silent_for.get(&node).copied();
        match self.node_reachability.get(&node) {
            None | Some(Reachability::Reachable) => {}
            Some(_) if matches!(state, None | Some(NodeState::Gone)) => {
                return because(MissingReplicaReason::Removed, None);
            }
            Some(_) => return because(MissingReplicaReason::Unreachable, silent_for),
        }
        let stopped =
            self.heartbeats.get(&node).and_then(|heartbeat| heartbeat.stopped.get(&shard.0));
        if let Some(reason) = stopped {
            return because(*reason, None);
        }
        let (_, led) = self.led.get(&shard).filter(|(leader, _)| *leader != node)?;
        missing_replica_reason(led, node, self.timing)
            .and_then(|(reason, since)| because(reason, since))
    }

    pub fn summary(&self) -> HealthSummary {
        let groups = self.topology.groups();
        let copies: BTreeMap<ShardId, ReplicaSummary> =
            groups.map(|(shard, group)| (shard, self.replica_summary(shard, group))).collect();
        let outages: Vec<ShardOutage> =
            copies.iter().filter_map(|(shard, copies)| self.outage(*shard, copies)).collect();
        let unreachable = self.connection_diagnoses();
        // List stalled nodes first, because a stall is the root cause of the missing replicas and
        // outages that follow from it.
        let mut problems: Vec<HealthProblem> = self.stalled_nodes().collect();
        problems.extend(self.outage_problems(&outages, &unreachable));
        // List unconfirmed address changes early. They may be the reason why a node is unreachable,
        // in which case the advice attached to them is what the operator needs most.
        problems.extend(self.unconfirmed_claims(|node| self.is_unreachable(node)));
        problems.extend(self.node_problems(&copies, &outages, &unreachable));
        problems.extend(self.refused_connection_problems(&unreachable));
        problems.extend(self.blocking_credential_problems());
        problems.extend(self.second_cluster());
        problems.extend(self.network_problems());
        problems.extend(self.stopping_nodes());
        problems.extend(self.stalled_copies());
        problems.extend(self.corrupt_record_problems());
        problems.extend(self.differing_replicas());
        problems.extend(self.clock_problems());
        problems.extend(self.slow_disks());
        problems.extend(self.search_problems());
        problems.extend(self.node_shortage(&copies));
        problems.extend(self.risks(&copies));
        if problems.is_empty() {
            problems.extend(self.elections());
        }
        let serves = outages.is_empty() && !copies.values().any(|it| self.is_stopped_by_stalls(it));
        let state = match (serves, problems.is_empty()) {
            (false, _) => ClusterCondition::Down,
            (true, false) => ClusterCondition::AtRisk,
            (true, true) => ClusterCondition::Ok,
        };
        // The remaining problems, such as a node that is waiting to be drained, do not put any
        // shard at risk. They therefore do not affect the cluster's overall state.
        problems.extend(self.waiting_drains());
        problems.extend(self.unconfirmed_claims(|node| !self.is_unreachable(node)));
        problems.extend(self.credential_warnings());
        let moves = self.topology.groups().filter(|(_, group)| group.running.is_some()).count();
        // On a replicated server, the data group and the meta group move together, so report them
        // as one move.
        let moves = self.mode().select_by_mode(moves, moves.min(1));
        let behind = nodes_behind(&copies);
        HealthSummary { state, moves, problems, outages, behind, unreachable }
    }

    /// Returns the activity that `node` reported as stalled in its last heartbeat, if any.
    fn stall(&self, node: NodeId) -> Option<Activity> {
        let is_member = self.topology.node(node).is_some_and(|it| it.state != NodeState::Gone);
        self.heartbeats.get(&node)?.stall.filter(|_| is_member)
    }

    /// Returns a problem for each stalled node. That includes unreachable nodes, because a stall
    /// can spread to the thread that sends heartbeats.
    fn stalled_nodes(&self) -> impl Iterator<Item = HealthProblem> {
        self.heartbeats.keys().filter_map(|&node| {
            let activity = self.stall(node)?;
            let state = if self.is_reachable(node) { "stalled" } else { "stalled when last seen" };
            let what = format!(
                "{}: {state}, {}",
                self.node_display_name(node),
                activity.stall_description()
            );
            Some(HealthProblem { what, action: Some(activity.operator_advice().to_owned()) })
        })
    }

    /// Returns whether stalled nodes keep a shard from completing writes, even though the shard may
    /// have a leader. This is the case if fewer than a majority can sync the log, or if no node is
    /// fit to be the leader.
    fn is_stopped_by_stalls(&self, copies: &ReplicaSummary) -> bool {
        let voting = copies.live.iter().copied().chain(catching_up(copies));
        let stalls: Vec<Option<Activity>> = voting.map(|node| self.stall(NodeId(node))).collect();
        let syncing =
            stalls.iter().filter(|it| !matches!(it, Some(Activity::Disk | Activity::SyncThread)));
        syncing.count() * 2 <= copies.live.len() + copies.missing.len()
            || stalls.iter().all(Option::is_some)
    }

    /// Reports groups that are holding an election. Such a group is considered at risk, because
    /// without a leader's report there is no way to tell whether it could survive another failure.
    fn elections(&self) -> Option<HealthProblem> {
        let groups = self.topology.groups().map(|(shard, _)| shard);
        let electing: Vec<ShardId> = groups.filter(|shard| !self.led.contains_key(shard)).collect();
        (!electing.is_empty()).then(|| HealthProblem {
            what: match self.mode() {
                Mode::Sharded => format!("{} electing a leader", format_shards(&electing)),
                Mode::Replicated if electing == [META_GROUP] => {
                    "changes of the member list wait for an election".to_owned()
                }
                Mode::Replicated => "the nodes are electing a leader".to_owned(),
            },
            action: None,
        })
    }

    fn outage(&self, shard: ShardId, copies: &ReplicaSummary) -> Option<ShardOutage> {
        let all = copies.live.len() + copies.missing.len();
        let voting = copies.live.len() + catching_up(copies).count();
        let is_leaderless =
            self.leaderless.get(&shard).is_some_and(|since| *since >= self.timing.scale(ELECTION));
        let reason = match (voting * 2 > all, is_leaderless) {
            (false, _) => OutageReason::NoMajority,
            (true, true) => OutageReason::NoLeader,
            (true, false) => return None,
        };
        Some(ShardOutage { shard: shard.0, reason })
    }

    fn outage_problems(
        &self,
        outages: &[ShardOutage],
        diagnoses: &[ConnectionDiagnosis],
    ) -> Vec<HealthProblem> {
        let of = |reason| {
            let shards = outages.iter().filter(move |outage| outage.reason == reason);
            shards.map(|outage| ShardId(outage.shard)).collect::<Vec<_>>()
        };
        let stopped = of(OutageReason::NoMajority);
        let leaderless = of(OutageReason::NoLeader);
        let mut problems = Vec::new();
        if !stopped.is_empty() {
            let down = self.mode().select_by_mode("down", "is down");
            let what =
                format!("{} {down}: a majority of the copies is missing", self.service(&stopped));
            let advice = self.misconfiguration_advice(diagnoses).unwrap_or(LOST_MAJORITY_ADVICE);
            problems.push(HealthProblem { what, action: Some(advice.to_owned()) });
        }
        if !leaderless.is_empty() {
            let since = leaderless.iter().filter_map(|shard| self.leaderless.get(shard)).max();
            let seconds = since.map_or(0, Duration::as_secs);
            let what = format!("{} without a leader for {seconds} s", self.service(&leaderless));
            let action = "a new leader is elected by itself; if not, see the logs of its nodes";
            problems.push(HealthProblem { what, action: Some(action.to_owned()) });
        }
        problems
    }

    /// Returns the problems that concern individual nodes.
    fn node_problems(
        &self,
        copies: &BTreeMap<ShardId, ReplicaSummary>,
        outages: &[ShardOutage],
        diagnoses: &[ConnectionDiagnosis],
    ) -> Vec<HealthProblem> {
        let mut causes: BTreeMap<(u64, MissingReplicaReason), (usize, Option<u64>)> =
            BTreeMap::new();
        // Iterate in reverse to visit the meta group last. A replicated server then reports a
        // missing meta group replica only if its node has no other problem.
        for (shard, copies) in copies.iter().rev() {
            let is_shown = self.mode().is_group_visible(*shard);
            for missing in &copies.missing {
                if !is_shown && causes.keys().any(|(node, _)| *node == missing.node) {
                    continue;
                }
                let (count, seconds) = causes.entry((missing.node, missing.reason)).or_default();
                *count += usize::from(is_shown);
                *seconds = missing.seconds.max(*seconds);
            }
        }
        // Do not report the unresponsive or lagging replicas of a stalled node. They are a symptom
        // of the stall, which is reported separately.
        causes.retain(|(node, reason), _| {
            !matches!(reason, MissingReplicaReason::Silent | MissingReplicaReason::Behind)
                || self.stall(NodeId(*node)).is_none()
        });
        // Report a full disk even if no replica is missing yet. Writes are already being rejected
        // before the disk is full enough to stop any replica.
        for (node, _) in self
            .heartbeats
            .iter()
            .filter(|(node, heartbeat)| heartbeat.disk_full && self.is_reachable(**node))
        {
            causes.entry((node.0, MissingReplicaReason::DiskFull)).or_default();
        }
        let problem = |((node, reason), (count, seconds))| {
            let problem = self.node_problem(node, reason, (count, seconds), outages);
            match diagnoses
                .iter()
                .find(|it| it.node == node && reason == MissingReplicaReason::Unreachable)
            {
                Some(diagnosis) => self.attach_diagnosed_cause(problem, diagnosis, outages),
                None => problem,
            }
        };
        let reachable = self.heartbeats.iter().filter(|(node, _)| self.is_reachable(**node));
        let of_backups = reachable.filter_map(|(node, heartbeat)| {
            let what = format!(
                "{}: {}",
                self.node_display_name(*node),
                heartbeat.backup_problem.as_ref()?
            );
            Some(HealthProblem {
                what,
                action: Some("check the storage of `backup-to`".to_owned()),
            })
        });
        causes.into_iter().map(problem).chain(of_backups).collect()
    }

    fn node_problem(
        &self,
        node: u64,
        reason: MissingReplicaReason,
        (count, seconds): (usize, Option<u64>),
        outages: &[ShardOutage],
    ) -> HealthProblem {
        let name = self.node_display_name(NodeId(node));
        let since = seconds.map_or(String::new(), |seconds| format!(" for {seconds} s"));
        let copies = match count {
            0 if self.mode() == Mode::Replicated && reason == MissingReplicaReason::DiskFull => {
                "writes".to_owned()
            }
            0 if self.mode() == Mode::Replicated => "copy of the member list".to_owned(),
            1 => "1 copy".to_owned(),
            _ => format!("{count} copies"),
        };
        let (what, action) = match reason {
            MissingReplicaReason::Unreachable => (
                format!("unreachable{since}, {copies} missing"),
                match outages {
                    _ if lacks_majority(outages) => {
                        "a restart helps only with its data; if no majority can return with its data, \
                         run `aryavarth cluster recover`"
                            .to_owned()
                    }
                    // Do not suggest removing the node during an outage. Some data may exist only
                    // on the unreachable nodes, and could not be restored after their removal.
                    [_, ..] => {
                        format!("start it again: {} down because copies are missing", self.mode().select_by_mode("shards are", "the server is"))
                    }
                    [] if self.corrupt_record_problems().next().is_some() => {
                        "start it again: it may have the only intact copy of a record".to_owned()
                    }
                    [] => format!(
                        "start it again; if it will not come back: `aryavarth cluster remove {node} --lost`"
                    ),
                },
            ),
            MissingReplicaReason::DiskFull => (
                format!("disk full, {copies} stopped"),
                "free space on its disk: it goes on by itself".to_owned(),
            ),
            MissingReplicaReason::Corrupt => (
                format!("store corrupt, {copies} stopped"),
                "start it again when it has ended: it replaces itself".to_owned(),
            ),
            MissingReplicaReason::Removed => self.removed(NodeId(node), &copies),
            MissingReplicaReason::CatchingUp => {
                (format!("{copies} catching up"), "wait until it has the snapshot".to_owned())
            }
            MissingReplicaReason::Behind => (
                format!("{copies} behind by {} s or more", seconds.unwrap_or(0)),
                "stop no other node; if this lasts, check its disk and its network".to_owned(),
            ),
            MissingReplicaReason::Silent => (
                format!("{copies} silent{since}, though the node is reachable"),
                "check the network between the nodes, and its log".to_owned(),
            ),
            MissingReplicaReason::Stopped => (format!("{copies} stopped"), "see its log".to_owned()),
        };
        HealthProblem { what: format!("{name}: {what}"), action: Some(action) }
    }

    /// Describes a removed node that still has replicas, and the action that resolves this.
    fn removed(&self, node: NodeId, copies: &str) -> (String, String) {
        // A removed node keeps its replicas only if there are too few active nodes to take them
        // over. Computing the placement is expensive, so do it only in that case.
        let has_few = self.topology.nodes_in_state(NodeState::Active).len() < MAX_VOTERS;
        let wanted = if has_few { desired_placement(self.topology) } else { BTreeMap::new() };
        let keeps =
            |shard: &ShardId| wanted.get(shard).is_some_and(|voters| voters.contains(&node));
        let shards = self.topology.groups_on_node(node).filter(keeps).collect::<Vec<_>>();
        match shards[..] {
            [] => (
                format!("removed, {copies} not replaced yet"),
                "wait until other nodes have replaced them".to_owned(),
            ),
            // Leave the decision to the operator, who alone knows whether a replacement node will
            // join.
            [META_GROUP] if self.is_meta_large_enough() => (
                format!(
                    "removed, and {} keeps its place for another node",
                    self.mode().select_by_mode("the meta group", "the member list")
                ),
                format!("`aryavarth cluster remove {node} --lost`, or add a node"),
            ),
            _ => (
                format!("removed, and no other node can hold its {copies}"),
                self.more_nodes_advice(),
            ),
        }
    }

    /// Returns whether the meta group has enough voters without counting removed nodes.
    fn is_meta_large_enough(&self) -> bool {
        let active = self.topology.nodes_in_state(NodeState::Active);
        let group = self.topology.replicas(META_GROUP);
        let required = usize::from(self.topology.required_replicas(META_GROUP).get());
        group.is_some_and(|group| group.voters.intersection(&active).count() >= required)
    }

    /// Reports draining nodes that must keep their replicas because too few nodes are active.
    fn waiting_drains(&self) -> Vec<HealthProblem> {
        let draining = self.topology.nodes_in_state(NodeState::Draining);
        // Return early if possible, because computing the placement is expensive.
        if draining.is_empty()
            || self.topology.nodes_in_state(NodeState::Active).len() >= MAX_VOTERS
        {
            return Vec::new();
        }
        let kept: BTreeSet<NodeId> =
            desired_placement(self.topology).into_values().flatten().collect();
        let problem = |node: &NodeId| HealthProblem {
            what: format!(
                "{}: drain waits, no other node can hold its copies",
                self.node_display_name(*node)
            ),
            action: Some(undrain_advice(*node)),
        };
        draining.intersection(&kept).map(problem).collect()
    }

    /// Reports each process that claims a node's identity from an address other than the node's
    /// registered one. Such processes are not admitted, so they do not by themselves put the
    /// cluster at risk.
    fn unconfirmed_claims(
        &self,
        include: impl Fn(NodeId) -> bool,
    ) -> impl Iterator<Item = HealthProblem> {
        self.claimants.iter().filter(move |(node, _)| include(**node)).map(|(node, peer)| {
            let fork = "stop it and make a separate cluster of it with `aryavarth cluster fork`";
            let action = match self.is_reachable(*node) {
                true => format!("the node is running, so that process uses a copy of its directory: {fork}"),
                false => format!(
                    "if the node has moved, run `aryavarth cluster set-address {node} {peer}`; if the process \
                     uses a copy of its directory, {fork}"
                ),
            };
            let what = format!("a process at {peer} has claimed to be node {node}, and was not accepted");
            HealthProblem { what, action: Some(action) }
        })
    }

    /// Reports a single-node cluster whose node has discovered that it was meant to join a
    /// different cluster.
    fn second_cluster(&self) -> Option<HealthProblem> {
        let is_alone = self.topology.nodes().len() == 1;
        let mut findings = self.heartbeats.values().filter_map(|it| it.second_cluster.clone());
        let action = findings.next().filter(|_| is_alone)?;
        Some(HealthProblem {
            what: "clients may find two clusters".to_owned(),
            action: Some(action),
        })
    }

    /// Returns advice on how to get another active node.
    fn more_nodes_advice(&self) -> String {
        let mut draining = self.topology.nodes_in_state(NodeState::Draining).into_iter();
        let running = draining.find(|node| self.is_reachable(*node));
        running.map_or_else(|| ADD_NODE_ADVICE.to_owned(), undrain_advice)
    }

    /// Reports nodes on which a new replica is making no progress.
    fn stalled_copies(&self) -> impl Iterator<Item = HealthProblem> {
        let reachable = self.stalled.iter().filter(|(node, _)| self.is_reachable(**node));
        reachable.map(|(node, shard)| {
            let name = self.node_display_name(*node);
            let shard = self.contents(&[*shard]);
            let what = format!("{name}: no progress with a new copy of {shard}");
            let action = "check that the other nodes can connect to its peer address, and its log";
            HealthProblem { what, action: Some(action.to_owned()) }
        })
    }

    /// Reports broken links between nodes, and nodes whose large packets are being lost.
    fn network_problems(&self) -> Vec<HealthProblem> {
        let mut problems = Vec::new();
        let mut cut_links = BTreeSet::new();
        for (&node, heartbeat) in self.heartbeats.iter().filter(|(it, _)| self.is_reachable(**it)) {
            if heartbeat.loses_large_packets {
                let what = format!(
                    "{}: large packets lost, {}",
                    self.node_display_name(node),
                    self.does_not_lead()
                );
                problems.push(HealthProblem {
                    what,
                    action: Some("check the MTU of its network".into()),
                });
            }
            let others = heartbeat.cut_off_from.iter().copied().map(NodeId);
            let others = others.filter(|other| self.is_reachable(*other));
            cut_links.extend(others.map(|other| (node.min(other), node.max(other))));
        }
        problems.extend(cut_links.into_iter().take(MAX_NAMED).map(|(one, other)| HealthProblem {
            what: format!(
                "{} and {}: unreachable for each other",
                self.node_display_name(one),
                self.node_display_name(other)
            ),
            action: Some("check the network between the two".to_owned()),
        }));
        problems
    }

    /// Reports nodes with corrupt records for which no intact copy has been found yet.
    pub(super) fn corrupt_record_problems(&self) -> impl Iterator<Item = HealthProblem> {
        let corrupt = self.heartbeats.iter().filter(move |(node, heartbeat)| {
            heartbeat.has_corrupt_records && self.is_reachable(**node)
        });
        corrupt.map(|(node, _)| {
            let what =
                format!("{}: corrupt records not repaired yet", self.node_display_name(*node));
            let action = "start all nodes, and undrain removed ones; if this lasts, write or \
                          delete the keys that answer IOERR";
            HealthProblem { what, action: Some(action.to_owned()) }
        })
    }

    /// Reports the mismatches found by comparing replicas.
    fn differing_replicas(&self) -> Vec<HealthProblem> {
        let mut problems = Vec::new();
        let mut disputed = BTreeSet::new();
        for (node, heartbeat) in self.heartbeats.iter().filter(|(it, _)| self.is_reachable(**it)) {
            let with = |kind: ReplicaDivergence| {
                heartbeat
                    .differences
                    .iter()
                    .filter(move |it| *it.1 == kind)
                    .map(|it| ShardId(*it.0))
            };
            disputed.extend(with(ReplicaDivergence::Disputed));
            let odd = Vec::from_iter(with(ReplicaDivergence::Odd));
            if !odd.is_empty() {
                let what = format!(
                    "{}: differs from the majority in {}",
                    self.node_display_name(*node),
                    self.contents(&odd)
                );
                let action = "it is being repaired; check its memory and its disk";
                problems.push(HealthProblem { what, action: Some(action.to_owned()) });
            }
        }
        if !disputed.is_empty() {
            let shards = self.contents(&Vec::from_iter(disputed));
            let what = format!("{shards}: the copies differ, and no majority agrees");
            let action = "start all nodes; then write or delete the key that their logs name";
            problems.push(HealthProblem { what, action: Some(action.to_owned()) });
        }
        problems
    }

    /// Reports nodes whose wall clock is wrong.
    fn clock_problems(&self) -> impl Iterator<Item = HealthProblem> {
        let wrong = self.heartbeats.iter().filter(move |(node, heartbeat)| {
            heartbeat.clock.is_skewed() && self.is_reachable(**node)
        });
        wrong.map(|(node, heartbeat)| {
            let offset = ClockOffset(heartbeat.clock.wall_clock_skew().unwrap_or_default());
            let what = format!(
                "{}: clock {offset}, {}",
                self.node_display_name(*node),
                self.does_not_lead()
            );
            HealthProblem { what, action: Some("set its clock right, as with chrony".to_owned()) }
        })
    }

    /// Reports nodes that have announced their shutdown but do not count as unreachable yet, so
    /// that a rolling restart waits for them.
    fn stopping_nodes(&self) -> impl Iterator<Item = HealthProblem> {
        let is_stopping = |(node, heartbeat): &(&NodeId, &&Heartbeat)| {
            heartbeat.leaving
                && self.is_reachable(**node)
                && self.topology.groups_on_node(**node).next().is_some()
        };
        let problem = |(node, _): (&NodeId, _)| HealthProblem {
            what: format!("{}: stopping", self.node_display_name(*node)),
            action: None,
        };
        self.heartbeats.iter().filter(is_stopping).map(problem)
    }

    /// Reports nodes whose disk is slow.
    fn slow_disks(&self) -> impl Iterator<Item = HealthProblem> {
        let slow = self.heartbeats.iter().filter(move |(node, heartbeat)| {
            heartbeat.slow_sync_ms > 0 && self.is_reachable(**node)
        });
        slow.map(|(node, heartbeat)| {
            let took = heartbeat.slow_sync_ms;
            let what =
                format!("{}: disk slow, a sync takes {took} ms", self.node_display_name(*node));
            let action = self.mode().select_by_mode(
                "check its disk; shards move to it only if their leaders are as slow",
                "check its disk; it takes over only if the leader is as slow",
            );
            HealthProblem { what, action: Some(action.to_owned()) }
        })
    }

    /// Reports nodes whose search indexes are not ready to take over another node's queries, so
    /// that a rolling restart waits for them.
    fn search_problems(&self) -> impl Iterator<Item = HealthProblem> {
        let reachable = || self.heartbeats.iter().filter(|(node, _)| self.is_reachable(**node));
        // Report nothing if no node is ready. That is normal after `FT.CREATE`, when all nodes
        // build the new index at the same time.
        let has_ready = reachable().any(|(_, heartbeat)| heartbeat.search.is_ready());
        reachable().filter(move |_| has_ready).filter_map(|(node, heartbeat)| {
            let (state, action) = match heartbeat.search {
                SearchReadiness::Ready => return None,
                SearchReadiness::Building => {
                    ("building", "wait; its /readyz or `INFO search` shows the progress")
                }
                SearchReadiness::Unavailable => {
                    ("unavailable", "see its `INFO search` and its log")
                }
            };
            let what = format!("{}: search indexes {state}", self.node_display_name(*node));
            Some(HealthProblem { what, action: Some(action.to_owned()) })
        })
    }

    /// Formats a node's id and client address for display.
    pub(super) fn node_display_name(&self, node: NodeId) -> String {
        let address = self.topology.node(node).map(|node| node.client.to_string());
        address.map_or(format!("node {node}"), |at| format!("node {node} ({at})"))
    }

    /// Reports shards that are under-replicated because the cluster has too few nodes.
    fn node_shortage(&self, copies: &BTreeMap<ShardId, ReplicaSummary>) -> Option<HealthProblem> {
        let held = |copies: &ReplicaSummary| copies.live.len() + copies.missing.len();
        let few = copies.values().filter(|copies| held(copies) < copies.wanted);
        let least = few.min_by_key(|copies| held(copies))?;
        let held = held(least);
        let wanted = least.wanted;
        let active = self.topology.nodes_in_state(NodeState::Active).len();
        let action = (active < wanted).then(|| {
            let advice = self.more_nodes_advice();
            // Only suggest a lower replication factor if no shard would lose a replica. After a
            // recovery, some shards may have a replica on an additional node.
            let has_as_many =
                |copies: &ReplicaSummary| copies.live.len() + copies.missing.len() == held;
            match active <= held && copies.values().all(has_as_many) {
                true => format!(
                    "{advice}, or accept that (`aryavarth cluster replication-factor {held}`)"
                ),
                false => advice,
            }
        });
        let nodes = if active == 1 { "node" } else { "nodes" };
        let subject = self.mode().select_by_mode("shards with", "the server has");
        let what = format!("{subject} {held} of {wanted} copies, on {active} active {nodes}");
        Some(HealthProblem { what, action })
    }

    /// Reports the nodes whose loss would stop shards.
    fn risks(&self, copies: &BTreeMap<ShardId, ReplicaSummary>) -> Vec<HealthProblem> {
        let mut by_nodes: BTreeMap<&[u64], Vec<ShardId>> = BTreeMap::new();
        let lacking = copies.iter().filter(|(_, copies)| copies.live.len() < copies.wanted);
        for (shard, copies) in lacking.filter(|(_, copies)| !copies.stops_without.is_empty()) {
            by_nodes.entry(&copies.stops_without).or_default().push(*shard);
        }
        let risk = |(nodes, shards): (&[u64], Vec<ShardId>)| {
            let nodes: Vec<String> = nodes.iter().map(u64::to_string).collect();
            let what = format!(
                "the loss of node {} would stop {}",
                nodes.join(" or "),
                self.service(&shards)
            );
            HealthProblem { what, action: None }
        };
        by_nodes.into_iter().map(risk).collect()
    }

    fn mode(&self) -> Mode {
        self.topology.mode()
    }

    /// Describes the data that these groups store, for use in a message.
    fn contents(&self, shards: &[ShardId]) -> String {
        match (self.mode(), shards.iter().max()) {
            (Mode::Replicated, Some(shard)) => Mode::Replicated.group_display_name(*shard),
            _ => format_shards(shards),
        }
    }

    /// Describes what becomes unavailable if these groups stop, for use in a message.
    fn service(&self, shards: &[ShardId]) -> String {
        match (self.mode(), shards) {
            (Mode::Sharded, _) => format_shards(shards),
            (Mode::Replicated, [META_GROUP]) => "changes of the member list".to_owned(),
            (Mode::Replicated, _) => "the server".to_owned(),
        }
    }

    fn does_not_lead(&self) -> &'static str {
        self.mode().select_by_mode("leads no shard", "does not lead")
    }
}

const ADD_NODE_ADVICE: &str = "add a node (`serve --join`)";

fn undrain_advice(node: NodeId) -> String {
    format!("{ADD_NODE_ADVICE}, or keep node {node} (`aryavarth cluster undrain {node}`)")
}

pub(crate) fn lacks_majority(outages: &[ShardOutage]) -> bool {
    outages.iter().any(|outage| outage.reason == OutageReason::NoMajority)
}

/// Formats a list of shard numbers, or just their count if there are many.
fn format_shards(shards: &[ShardId]) -> String {
    let name = |shard: &ShardId| match *shard {
        META_GROUP => "meta".to_owned(),
        shard => shard.to_string(),
    };
    match shards {
        [shard] => format!("shard {}", name(shard)),
        _ if shards.len() > MAX_NAMED => format!("{} shards", shards.len()),
        _ => format!("shards {}", shards.iter().map(name).collect::<Vec<_>>().join(" ")),
    }
}
