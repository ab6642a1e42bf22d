//! Topologies for tests.

use proptest::prelude::*;

use crate::node::{Address, ClusterId, Incarnation, NodeId, NodeSet, NodeState, Zone};
use crate::shards::{ShardCount, ShardId};
use crate::topology::{NewNode, ReplicaMove, ReplicationFactor, Topology, TopologyChange};

pub fn new_node(id: u64, zone: Option<&str>) -> NewNode {
    NewNode {
        id: NodeId(id),
        incarnation: Incarnation(1000 + id),
        client: format!("10.0.0.{id}:6379").parse().unwrap(),
        peer: format!("10.0.0.{id}:16379").parse().unwrap(),
        zone: zone.map(|label| Zone::new(label).unwrap()),
    }
}

pub fn node_set(ids: &[u64]) -> NodeSet {
    ids.iter().copied().map(NodeId).collect()
}

pub fn single_node_topology(shards: u16, replication_factor: u8) -> Topology {
    Topology::bootstrap(
        ClusterId(7),
        ShardCount::new(shards).unwrap(),
        ReplicationFactor::new(replication_factor).unwrap(),
        new_node(1, None),
    )
}

/// Builds a topology with one active node for each entry of `zones`. All replicas are on node 1.
pub fn active_topology(shards: u16, factor: u8, zones: &[Option<&str>]) -> Topology {
    let mut topology = single_node_topology(shards, factor);
    for (index, zone) in zones.iter().enumerate() {
        let node = NodeId(index as u64 + 1);
        if index == 0 {
            let zone = new_node(1, *zone).zone;
            topology.apply(&TopologyChange::SetZone { node, zone }).unwrap();
        } else {
            topology.apply(&TopologyChange::AddNode(new_node(node.0, *zone))).unwrap();
            topology
                .apply(&TopologyChange::SetNodeState { node, state: NodeState::Active })
                .unwrap();
        }
    }
    topology
}

pub fn set_node_state(topology: &mut Topology, node: u64, state: NodeState) {
    topology.apply(&TopologyChange::SetNodeState { node: NodeId(node), state }).unwrap();
}

pub fn place_replicas(topology: &mut Topology, shard: u16, voters: &[u64]) {
    let voters = node_set(voters);
    topology.apply(&TopologyChange::AdoptVoters { shard: ShardId(shard), voters }).unwrap();
}

/// Generates an arbitrary topology change. Node and shard ids are drawn from a small range, so that
/// many changes are valid.
pub fn arbitrary_change() -> impl Strategy<Value = TopologyChange> {
    let node = || (1..8_u64).prop_map(NodeId);
    let shard = || (0..5_u16).prop_map(ShardId);
    let nodes = || proptest::collection::btree_set(node(), 0..4);
    let step = || (nodes(), nodes()).prop_map(|(add, remove)| ReplicaMove { add, remove });
    let address = || {
        let host = prop_oneof!["10\\.0\\.0\\.[1-9]", "[a-z]{1,9}", Just("::1".to_owned())];
        (host, 1..4_u16).prop_map(|(host, port)| Address::new(&host, port).unwrap())
    };
    let zone = || proptest::option::of("[a-c]".prop_map(|label| Zone::new(&label).unwrap()));
    let state = prop_oneof![
        Just(NodeState::Joining),
        Just(NodeState::Active),
        Just(NodeState::Draining),
        Just(NodeState::Gone),
    ];
    let new = (node(), 1000..1010_u64, address(), address(), zone());
    let new = new.prop_map(|(id, drawn, client, peer, zone)| {
        let incarnation = Incarnation(drawn);
        NewNode { id, incarnation, client, peer, zone }
    });
    let factor = prop_oneof![Just(1), Just(3), Just(5)];
    let factor = factor.prop_map(|factor| ReplicationFactor::new(factor).unwrap());
    prop_oneof![
        new.prop_map(TopologyChange::AddNode),
        node().prop_map(|node| TopologyChange::ReadmitNode(new_node(node.0, None))),
        (node(), state).prop_map(|(node, state)| TopologyChange::SetNodeState { node, state }),
        node().prop_map(|node| TopologyChange::ForceDrain { node }),
        node().prop_map(|node| TopologyChange::RemoveNode { node }),
        (node(), address(), address())
            .prop_map(|(node, client, peer)| TopologyChange::SetAddresses { node, client, peer }),
        (node(), zone()).prop_map(|(node, zone)| TopologyChange::SetZone { node, zone }),
        (shard(), step()).prop_map(|(shard, step)| TopologyChange::BeginMove { shard, step }),
        (shard(), step()).prop_map(|(shard, step)| TopologyChange::FinishMove { shard, step }),
        (shard(), step()).prop_map(|(shard, step)| TopologyChange::AbortMove { shard, step }),
        (shard(), nodes())
            .prop_map(|(shard, voters)| TopologyChange::AdoptVoters { shard, voters }),
        (shard(), proptest::option::of(node()))
            .prop_map(|(shard, leader)| TopologyChange::PinLeader { shard, leader }),
        factor.prop_map(TopologyChange::SetReplicationFactor),
        ("[a-d]", proptest::option::of("\\PC{0,9}"))
            .prop_map(|(name, value)| TopologyChange::SetSetting { name, value }),
    ]
}
