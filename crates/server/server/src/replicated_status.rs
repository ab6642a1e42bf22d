//! Presents the status of a replicated server as one leader with its followers.
//!
//! Nodes compute their status per Raft group, as in a sharded cluster. This module reshapes the
//! resulting JSON: it moves the fields of the single data group to the top level, and omits the
//! meta group. All other fields are unchanged.

use aryavarth_node::ClusterStatus;
use aryavarth_topology::META_GROUP;
use serde_json::{Map, Value, json};

/// Returns the reply to `CLUSTER STATUS`. The status of a sharded cluster is returned unconverted.
///
/// # Errors
/// Fails if the status cannot be represented as JSON.
pub(crate) fn cluster_status(status: &ClusterStatus) -> serde_json::Result<Value> {
    let mut converted = serde_json::to_value(status)?;
    let Some(data) = status.replicated_shard_status() else { return Ok(converted) };
    for (index, node) in status.nodes.iter().enumerate() {
        let fields = &mut converted["nodes"][index];
        remove(fields, &["shards", "leads"]);
        fields["role"] = json!(data.role_of(node.id));
        fields["in_use"] = json!(node.shards > 0);
    }
    remove(&mut converted, &["shards", "meta_leader", "outages"]);
    add_group(&mut converted, serde_json::to_value(data)?);
    Ok(converted)
}

/// Converts the section of `/status` that lists this node's replicas to the format for a replicated
/// server. The `role` field is omitted if the node holds no copy of the data.
pub(crate) fn node_status(mut status: Value) -> Value {
    let mut replicas = status["replicas"].as_array().into_iter().flatten();
    let data = replicas.find(|replica| replica["shard"] != META_GROUP.0).cloned();
    remove(&mut status, &["held", "led", "replicas"]);
    remove(&mut status["summary"], &["outages"]);
    add_group(&mut status, data.unwrap_or_else(|| Map::new().into()));
    status
}

/// Adds the fields of a group to `status`, except those that identify the group.
fn add_group(status: &mut Value, mut group: Value) {
    remove(&mut group, &["shard", "slots"]);
    if let (Value::Object(status), Value::Object(group)) = (status, group) {
        status.extend(group);
    }
}

fn remove(object: &mut Value, names: &[&str]) {
    if let Value::Object(fields) = object {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
}
