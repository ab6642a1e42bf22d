//! Tests for the cluster health that `CLUSTER STATUS` computes from heartbeats.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth_topology::{
    ClusterId, Incarnation, META_GROUP, NewNode, NodeId, NodeState, Reachability, ReplicaMove,
    ReplicationFactor, ShardCount, ShardId, Topology, TopologyChange,
};

use crate::health::assessment::HealthObservations;
use crate::knowledge::last_seen::leaders;
use crate::messages::{Heartbeat, LeaderReport};
use crate::status::{
    ClusterCondition, HealthSummary, MissingReplicaReason, OutageReason, UnreachableCause,
};

/// Three nodes and their reports. Node 1 leads the meta group and both shards.
struct Reports {
    topology: Topology,
    heartbeats: BTreeMap<NodeId, Heartbeat>,
    silent: BTreeMap<NodeId, Duration>,
    leaderless: BTreeMap<ShardId, Duration>,
}

fn new_node(id: u64) -> NewNode {
    NewNode {
        id: NodeId(id),
        incarnation: Incarnation(id),
        client: format!("10.0.0.{id}:6379").parse().unwrap(),
        peer: format!("10.0.0.{id}:16379").parse().unwrap(),
        zone: None,
    }
}

fn three() -> Reports {
    let shards = ShardCount::new(2).unwrap();
    let mut topology =
        Topology::bootstrap(ClusterId(7), shards, ReplicationFactor::Three, new_node(1));
    for id in [2, 3] {
        topology.apply(&TopologyChange::AddNode(new_node(id))).unwrap();
        let node = NodeId(id);
        let state = NodeState::Active;
        topology.apply(&TopologyChange::SetNodeState { node, state }).unwrap();
    }
    let voters = || (1..=3).map(NodeId).collect();
    for shard in 0..=2 {
        let shard = ShardId(shard);
        topology.apply(&TopologyChange::AdoptVoters { shard, voters: voters() }).unwrap();
    }
    let led = |shard| LeaderReport {
        shard,
        term: 1,
        voters: [1, 2, 3].into(),
        ..LeaderReport::default()
    };
    let leader = Heartbeat { led: (0..=2).map(led).collect(), ..Heartbeat::default() };
    let others = [2, 3].map(|id| (NodeId(id), Heartbeat::default()));
    let heartbeats = others.into_iter().chain([(NodeId(1), leader)]).collect();
    Reports { topology, heartbeats, silent: BTreeMap::new(), leaderless: BTreeMap::new() }
}

impl Reports {
    fn evidence(&self) -> HealthObservations<'_> {
        let reachability = |node: NodeId| match self.silent.contains_key(&node) {
            true => Reachability::Unreachable,
            false => Reachability::Reachable,
        };
        let heartbeats = || self.heartbeats.iter().map(|(node, heartbeat)| (*node, heartbeat));
        HealthObservations {
            claimants: BTreeMap::new(),
            topology: &self.topology,
            timing: aryavarth_replication::Timing::default(),
            heartbeats: heartbeats().collect(),
            node_reachability: self
                .topology
                .nodes()
                .map(|node| (node.id, reachability(node.id)))
                .collect(),
            silent_for: self.silent.clone(),
            leaderless: self.leaderless.clone(),
            led: leaders(heartbeats(), |node| reachability(node) == Reachability::Reachable),
            stalled: BTreeMap::new(),
        }
    }

    fn summary(&self) -> HealthSummary {
        self.evidence().summary()
    }
}

fn describe(summary: &HealthSummary) -> String {
    summary.problems.iter().map(|problem| format!("{}\n", problem.what)).collect()
}

#[test]
fn a_node_that_gets_no_copies_is_a_problem() {
    let seen = three();
    let stalled = BTreeMap::from([(NodeId(3), ShardId(2))]);
    let summary = HealthObservations { stalled, ..seen.evidence() }.summary();
    assert!(describe(&summary).contains("no progress with a new copy of shard 2"), "{summary:?}");
}

#[test]
fn a_running_move_is_no_problem() {
    let mut seen = three();
    assert_eq!(
        seen.summary(),
        HealthSummary { state: ClusterCondition::Ok, ..HealthSummary::default() }
    );
    seen.topology.apply(&TopologyChange::AddNode(new_node(4))).unwrap();
    let node = NodeId(4);
    let state = NodeState::Active;
    seen.topology.apply(&TopologyChange::SetNodeState { node, state }).unwrap();
    let step = ReplicaMove { add: [NodeId(4)].into(), remove: [NodeId(2)].into() };
    seen.topology.apply(&TopologyChange::BeginMove { shard: ShardId(1), step }).unwrap();
    let summary = seen.summary();
    assert_eq!(
        (summary.state, summary.to_string().as_str()),
        (ClusterCondition::Ok, "ok, 1 move under way")
    );
}

#[test]
fn after_an_unreachable_node_the_other_copies_are_critical() {
    let mut seen = three();
    seen.silent.insert(NodeId(3), Duration::from_secs(12));
    let summary = seen.summary();
    assert_eq!((summary.state, &summary.outages[..]), (ClusterCondition::AtRisk, &[][..]));
    assert_eq!(
        describe(&summary),
        "node 3 (10.0.0.3:6379): unreachable for 12 s, 3 copies missing\n\
         the loss of node 1 or 2 would stop shards meta 1 2\n"
    );
    let action = summary.problems[0].action.as_deref().unwrap();
    assert!(action.contains("cluster remove 3 --lost"), "{action}");
    let group = seen.topology.replicas(ShardId(1)).unwrap();
    let copies = seen.evidence().replica_summary(ShardId(1), group);
    assert_eq!(
        (copies.wanted, &copies.live[..], &copies.stops_without[..]),
        (3, &[1, 2][..], &[1, 2][..])
    );
}

#[test]
fn each_advice_after_a_lost_majority_names_the_recovery() {
    let mut seen = three();
    seen.silent.extend([2, 3].map(|node| (NodeId(node), Duration::from_secs(12))));
    let problems = seen.summary().problems;
    let actions: Vec<String> = problems.into_iter().filter_map(|it| it.action).collect();
    assert_eq!(actions.len(), 3, "{actions:?}");
    assert!(actions.iter().all(|it| it.contains("`aryavarth cluster recover`")), "{actions:?}");
}

#[test]
fn a_wiped_node_is_to_be_removed_only_while_the_others_have_all_data() {
    let advice = |seen: &Reports| format!("{:?}", seen.summary().problems);
    let mut seen = three();
    seen.silent.insert(NodeId(3), Duration::from_secs(12));
    // When two observers report different causes, the more informative one is used.
    seen.heartbeats.get_mut(&NodeId(1)).unwrap().probes.insert(3, UnreachableCause::NoAnswer);
    seen.heartbeats.get_mut(&NodeId(2)).unwrap().probes.insert(3, UnreachableCause::NoCluster);
    assert!(advice(&seen).contains("run `aryavarth cluster remove 3 --lost`"), "{}", advice(&seen));
    seen.heartbeats.get_mut(&NodeId(1)).unwrap().probes.insert(3, UnreachableCause::NoCluster);
    seen.silent.insert(NodeId(2), Duration::from_secs(12));
    assert!(advice(&seen).contains("original data directory"), "{}", advice(&seen));
    assert!(!advice(&seen).contains("--lost"), "{}", advice(&seen));
}

#[test]
fn an_unreachable_node_delays_the_end_of_a_rotation() {
    let mut seen = three();
    seen.heartbeats.values_mut().for_each(|heartbeat| heartbeat.secrets = vec![2, 1]);
    assert!(describe(&seen.summary()).contains("all nodes have the same first secret"));
    seen.silent.insert(NodeId(3), Duration::from_secs(12));
    assert!(describe(&seen.summary()).contains("not yet first on node 3\n"));
}

#[test]
fn stopped_replicas_of_reachable_nodes_do_not_count() {
    let mut seen = three();
    let heartbeat = seen.heartbeats.get_mut(&NodeId(2)).unwrap();
    heartbeat.stopped.insert(1, MissingReplicaReason::DiskFull);
    let summary = seen.summary();
    assert_eq!(summary.state, ClusterCondition::AtRisk);
    assert!(describe(&summary).starts_with("node 2 (10.0.0.2:6379): disk full, 1 copy stopped\n"));
    seen.heartbeats.get_mut(&NodeId(3)).unwrap().stopped.insert(1, MissingReplicaReason::DiskFull);
    let summary = seen.summary();
    assert_eq!(summary.state, ClusterCondition::Down);
    assert_eq!(summary.outages[0].reason, OutageReason::NoMajority);
    assert!(describe(&summary).starts_with("shard 1 down: a majority of the copies is missing\n"));
}

#[test]
fn a_node_that_stops_is_reported_at_once() {
    let mut seen = three();
    seen.heartbeats.get_mut(&NodeId(2)).unwrap().leaving = true;
    let summary = seen.summary();
    assert_eq!(summary.state, ClusterCondition::AtRisk);
    assert_eq!(describe(&summary), "node 2 (10.0.0.2:6379): stopping\n");
}

#[test]
fn a_slow_disk_is_reported() {
    let mut seen = three();
    seen.heartbeats.get_mut(&NodeId(2)).unwrap().slow_sync_ms = 320;
    let summary = seen.summary();
    assert_eq!(summary.state, ClusterCondition::AtRisk);
    assert_eq!(describe(&summary), "node 2 (10.0.0.2:6379): disk slow, a sync takes 320 ms\n");
}

#[test]
fn a_shard_without_a_leader_is_down_after_the_election_timeout() {
    let mut seen = three();
    seen.heartbeats.get_mut(&NodeId(1)).unwrap().led.retain(|led| led.shard != META_GROUP.0);
    seen.leaderless.insert(META_GROUP, Duration::from_secs(1));
    assert_eq!(seen.summary().state, ClusterCondition::AtRisk);
    seen.leaderless.insert(META_GROUP, Duration::from_secs(3));
    let summary = seen.summary();
    assert_eq!(
        (summary.state, summary.outages[0].reason),
        (ClusterCondition::Down, OutageReason::NoLeader)
    );
}

#[test]
fn a_removed_node_with_missing_copies_is_reported_with_an_action() {
    let mut seen = three();
    let node = NodeId(3);
    let state = NodeState::Gone;
    seen.topology.apply(&TopologyChange::SetNodeState { node, state }).unwrap();
    seen.silent.insert(node, Duration::from_secs(100));
    let summary = seen.summary();
    assert_eq!(summary.state, ClusterCondition::AtRisk);
    assert!(describe(&summary).contains("removed, and no other node can hold its 3 copies"));
    let action = summary.problems[0].action.as_deref().unwrap();
    assert_eq!(action, "add a node (`serve --join`)", "a lower factor would drop a sound copy");
}

#[test]
fn a_drain_that_waits_for_a_node_is_reported() {
    let mut seen = three();
    let drain = TopologyChange::SetNodeState { node: NodeId(3), state: NodeState::Draining };
    seen.topology.apply(&drain).unwrap();
    let summary = seen.summary();
    assert_eq!(summary.state, ClusterCondition::Ok);
    assert!(describe(&summary).contains("drain waits"), "{summary:?}");
    assert!(summary.problems[0].action.as_deref().unwrap().contains("cluster undrain 3"));
}

#[test]
fn a_lost_node_that_only_the_meta_group_needs_can_be_removed() {
    let mut seen = three();
    for id in [4, 5] {
        seen.topology.apply(&TopologyChange::AddNode(new_node(id))).unwrap();
        let node = NodeId(id);
        let state = NodeState::Active;
        seen.topology.apply(&TopologyChange::SetNodeState { node, state }).unwrap();
    }
    let voters = (1..=5).map(NodeId).collect();
    seen.topology.apply(&TopologyChange::AdoptVoters { shard: META_GROUP, voters }).unwrap();
    let leader = seen.heartbeats.get_mut(&NodeId(1)).unwrap();
    leader.led[0].voters = (1..=5).collect();
    let node = NodeId(5);
    let state = NodeState::Gone;
    seen.topology.apply(&TopologyChange::SetNodeState { node, state }).unwrap();
    seen.silent.insert(node, Duration::from_secs(100));
    let summary = seen.summary();
    assert_eq!(
        describe(&summary),
        "node 5 (10.0.0.5:6379): removed, and the meta group keeps its place for another node\n"
    );
    let action = summary.problems[0].action.as_deref().unwrap();
    assert!(action.contains("`aryavarth cluster remove 5 --lost`"), "{action}");
    seen.topology.apply(&TopologyChange::request_removal(node)).unwrap();
    let summary = seen.summary();
    assert!(
        describe(&summary).contains("removed, 1 copy not replaced yet"),
        "{}",
        describe(&summary)
    );
}

#[test]
fn no_action_is_needed_while_another_node_can_hold_the_copies_of_a_removed_one() {
    let mut seen = three();
    seen.topology.apply(&TopologyChange::AddNode(new_node(4))).unwrap();
    for (id, state) in [(4, NodeState::Active), (3, NodeState::Gone)] {
        seen.topology.apply(&TopologyChange::SetNodeState { node: NodeId(id), state }).unwrap();
    }
    seen.silent.insert(NodeId(3), Duration::from_secs(100));
    let summary = seen.summary();
    assert!(
        describe(&summary).contains("removed, 3 copies not replaced yet"),
        "{}",
        describe(&summary)
    );
    assert!(summary.problems[0].action.as_deref().unwrap().starts_with("wait"));
}
