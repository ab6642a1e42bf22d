//! Renders this node's view of the cluster in the reply formats that Redis Cluster clients expect.
//!
//! ```text
//!  SLOTS   [first slot, last slot, [host, port, name, {}]]
//!  SHARDS  {slots: [first, last, …], nodes: [{id, port, ip, endpoint, role, …}]}
//! ```

use std::net::IpAddr;

use aryavarth_resp::Reply;
use aryavarth_topology::{
    NodeEndpoint, NodeId, NodeName, NodeState, Reachability, RedisView, ShardEntry,
};

/// Writes the reply to `CLUSTER SLOTS`.
pub(super) fn write_slots_reply(view: &RedisView<'_>, reply: &mut Reply<'_>) {
    let entries = view.slots();
    reply.array_header(entries.len());
    for entry in entries {
        reply.array_header(3);
        reply.integer(i64::from(*entry.slots.start()));
        reply.integer(i64::from(*entry.slots.end()));
        reply.array_header(4);
        reply.bulk(entry.master.host.as_bytes());
        reply.integer(i64::from(entry.master.port));
        reply.bulk(entry.master.name.to_string().as_bytes());
        // The metadata map is empty because nodes have no alternative endpoints.
        reply.map_header(0);
    }
}

/// Writes the reply to `CLUSTER SHARDS`. A node only knows its own replication offset, so it
/// reports 0 for all others.
pub(super) fn write_shards_reply(view: &RedisView<'_>, own_offset: u64, reply: &mut Reply<'_>) {
    let entries = view.shards();
    reply.array_header(entries.len());
    for entry in entries {
        reply.map_header(2);
        reply.map_key("slots").array_header(2 * entry.slots.len());
        for slots in &entry.slots {
            reply.integer(i64::from(*slots.start()));
            reply.integer(i64::from(*slots.end()));
        }
        reply.map_key("nodes").array_header(1);
        master(&entry, if entry.master.id == view.myself { own_offset } else { 0 }, reply);
    }
}

fn master(entry: &ShardEntry<'_>, offset: u64, reply: &mut Reply<'_>) {
    let NodeEndpoint { name, host, port, .. } = entry.master;
    let is_name = host.parse::<IpAddr>().is_err();
    reply.map_header(if is_name { 8 } else { 7 });
    reply.map_key("id").bulk(name.to_string().as_bytes());
    reply.map_key("port").integer(i64::from(port));
    for key in ["ip", "endpoint"].into_iter().chain(is_name.then_some("hostname")) {
        reply.map_key(key).bulk(host.as_bytes());
    }
    reply.map_key("role").bulk(b"master");
    reply.map_key("replication-offset").integer(i64::try_from(offset).unwrap_or(i64::MAX));
    reply.map_key("health").bulk(if entry.is_reachable { b"online" } else { b"fail" });
}

/// Writes the reply to `CLUSTER LINKS`, with one link per reachable node. Buffer sizes are not
/// tracked and are reported as 0.
pub(super) fn write_links_reply(view: &RedisView<'_>, reply: &mut Reply<'_>) {
    let linked = reachable_peers(view);
    reply.array_header(linked.len());
    for node in linked {
        reply.map_header(6);
        reply.map_key("direction").bulk(b"to");
        reply
            .map_key("node")
            .bulk(NodeName::from_ids(view.topology.cluster_id(), node).to_string().as_bytes());
        reply.map_key("create-time").integer(0);
        reply.map_key("events").bulk(b"rw");
        for buffer in ["send-buffer-allocated", "send-buffer-used"] {
            reply.map_key(buffer).integer(0);
        }
    }
}

/// Returns the other members that are reachable.
pub(super) fn reachable_peers(view: &RedisView<'_>) -> Vec<NodeId> {
    let members = view.topology.nodes().filter(|node| node.state != NodeState::Gone);
    members
        .map(|node| node.id)
        .filter(|node| *node != view.myself && is_node_reachable(view, *node))
        .collect()
}

/// Returns whether a node is believed to be reachable.
pub(super) fn is_node_reachable(view: &RedisView<'_>, node: NodeId) -> bool {
    node == view.myself
        || view.nodes.get(&node).is_none_or(|sight| *sight == Reachability::Reachable)
}

/// Returns the `CLUSTER INFO` text for a node that has not joined a cluster.
pub(super) fn unjoined_cluster_info() -> String {
    let zeros = [
        "slots_assigned",
        "slots_ok",
        "slots_pfail",
        "slots_fail",
        "known_nodes",
        "size",
        "current_epoch",
        "my_epoch",
        "stats_messages_sent",
        "stats_messages_received",
    ];
    let lines = zeros.map(|name| match name {
        "known_nodes" => format!("cluster_{name}:1\r\n"),
        _ => format!("cluster_{name}:0\r\n"),
    });
    let limit = "total_cluster_links_buffer_limit_exceeded:0\r\n";
    format!("cluster_state:fail\r\n{}{limit}", lines.concat())
}
