//! Tests the exact `CLUSTER` replies that Redis clients receive.

use super::*;
use crate::testing::{active_topology, node_set, place_replicas, set_node_state};
use crate::topology::{ReplicaMove, TopologyChange};

struct Cluster {
    topology: Topology,
    leaders: BTreeMap<ShardId, NodeId>,
    nodes: BTreeMap<NodeId, Reachability>,
    outages: BTreeMap<ShardId, Outage>,
}

/// Builds a cluster with four shards on nodes 1, 2 and 3. Shard 4 has no leader and is being copied
/// to node 4.
fn cluster() -> Cluster {
    let mut topology = active_topology(4, 3, &[None; 4]);
    (0..=4).for_each(|shard| place_replicas(&mut topology, shard, &[1, 2, 3]));
    let step = ReplicaMove { add: node_set(&[4]), remove: node_set(&[3]) };
    topology.apply(&TopologyChange::BeginMove { shard: ShardId(4), step }).unwrap();
    let leaders = [(0, 3), (1, 1), (2, 1), (3, 2)];
    Cluster {
        topology,
        leaders: leaders.map(|(shard, node)| (ShardId(shard), NodeId(node))).into(),
        nodes: BTreeMap::from([(NodeId(3), Reachability::Unreachable)]),
        outages: BTreeMap::new(),
    }
}

impl Cluster {
    fn view(&self) -> RedisView<'_> {
        RedisView {
            topology: &self.topology,
            leaders: &self.leaders,
            nodes: &self.nodes,
            outages: &self.outages,
            myself: NodeId(1),
        }
    }
}

#[test]
fn cluster_nodes() {
    let cluster = cluster();
    let expected = "\
NAME1 10.0.0.1:6379@16379 myself,master - 0 0 13 connected 0-8191 12288-16383
NAME2 10.0.0.2:6379@16379 master - 0 0 13 connected 8192-12287
NAME3 10.0.0.3:6379@16379 master,fail? - 0 0 13 disconnected
NAME4 10.0.0.4:6379@16379 master - 0 0 13 connected
";
    let name = |node| NodeName::from_ids(cluster.topology.cluster_id(), NodeId(node)).to_string();
    let expected = (1..=4)
        .fold(expected.to_owned(), |text, node| text.replace(&format!("NAME{node}"), &name(node)));
    assert_eq!(cluster.view().nodes_text(), expected);
}

#[test]
fn nodes_of_every_kind() {
    let mut cluster = cluster();
    let node = NodeId(2);
    let client = "node-2.example:7000".parse().unwrap();
    let peer = "node-2.example:7001".parse().unwrap();
    cluster.topology.apply(&TopologyChange::SetAddresses { node, client, peer }).unwrap();
    set_node_state(&mut cluster.topology, 4, NodeState::Gone);
    let epoch = cluster.topology.epoch();
    let text = cluster.view().nodes_text();
    let line = |node: usize| &text.lines().nth(node - 1).unwrap()[41..];
    assert_eq!(
        line(2),
        format!(
            "node-2.example:7000@7001,node-2.example master - 0 0 {epoch} connected 8192-12287"
        ),
    );
    let gone = format!("10.0.0.4:6379@16379 master,fail - 0 0 {epoch} disconnected");
    assert_eq!(line(4), gone);
}

#[test]
fn cluster_info() {
    let mut cluster = cluster();
    let expected = "\
        cluster_state:fail\r\n\
        cluster_slots_assigned:16384\r\n\
        cluster_slots_ok:12288\r\n\
        cluster_slots_pfail:4096\r\n\
        cluster_slots_fail:0\r\n\
        cluster_known_nodes:4\r\n\
        cluster_size:2\r\n\
        cluster_current_epoch:13\r\n\
        cluster_my_epoch:13\r\n\
        cluster_stats_messages_sent:0\r\n\
        cluster_stats_messages_received:0\r\n\
        total_cluster_links_buffer_limit_exceeded:0\r\n";
    assert_eq!(cluster.view().info_text(), expected);
    cluster.leaders.insert(ShardId(4), NodeId(3));
    assert_eq!(slots_ok(&cluster), (false, 12_288), "its leader is out of reach");
    cluster.leaders.insert(ShardId(4), NodeId(2));
    assert_eq!(slots_ok(&cluster), (true, 16_384));
    cluster.outages.insert(ShardId(1), Outage::NoMajority);
    cluster.outages.insert(ShardId(2), Outage::Electing);
    assert_eq!(slots_ok(&cluster), (false, 8192), "nodes answer, and their replicas have stopped");
    let info = cluster.view().info_text();
    assert!(info.contains("slots_pfail:4096\r\ncluster_slots_fail:4096\r\n"), "{info}");
}

#[test]
fn shards_without_a_reachable_majority_are_unavailable() {
    let mut cluster = cluster();
    cluster.leaders.insert(ShardId(4), NodeId(1));
    assert_eq!(slots_ok(&cluster), (true, 16_384));
    cluster.nodes.insert(NodeId(2), Reachability::Unreachable);
    assert_eq!(slots_ok(&cluster), (false, 0));
}

fn slots_ok(cluster: &Cluster) -> (bool, usize) {
    let info = cluster.view().info_text();
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    (field("cluster_state:") == "ok", field("cluster_slots_ok:").parse().unwrap())
}

#[test]
fn cluster_slots() {
    let cluster = cluster();
    let entries = cluster.view().slots();
    let seen: Vec<_> = entries.iter().map(|it| (it.slots.clone(), it.master.id.0)).collect();
    // Node 1 leads the first two shards, and the last one has no leader.
    assert_eq!(seen, [(0..=8191, 1), (8192..=12287, 2), (12288..=16383, 1)]);
    let first = entries[0].master;
    assert_eq!((first.host, first.port), ("10.0.0.1", 6379));
    assert_eq!(first.name, NodeName::from_ids(cluster.topology.cluster_id(), NodeId(1)));
}

#[test]
fn cluster_shards_lists_each_node_once() {
    let cluster = cluster();
    let shards = cluster.view().shards().into_iter();
    let seen: Vec<_> = shards.map(|it| (it.master.id.0, it.slots, it.is_reachable)).collect();
    let expected = [
        (1, vec![0..=8191, 12288..=16383], true),
        (2, vec![8192..=12287], true),
        (3, vec![], false),
        (4, vec![], true),
    ];
    assert_eq!(seen, expected);
}
