//! The field layout of an encoded topology.
//!
//! ```text
//!  epoch u64 | cluster u64 | shards u16 | [the open ones but the first: number u16] | factor u8 | next node u64
//!  | nodes: id u64, incarnation u64, client, peer, state u8, zone
//!  | groups, one for each shard and the meta group: voters, move if any, pinned leader if any
//!  | settings: name, value
//! ```
//!
//! The version byte also identifies the sharding mode: 1 for a fixed number of shards, and 2 for a
//! cluster that adds shards as it grows. Both versions are in current use. Only version 2 contains
//! the list of open shards.

use std::collections::BTreeMap;

use crate::encoding::bytes::{Reader, Writer};
use crate::error::Result;
use crate::node::{ClusterId, Incarnation, Node};
use crate::shard_map::{ShardMap, Sharding};
use crate::shards::{ShardCount, ShardId};
use crate::topology::{Epoch, Replicas, Topology};

pub(super) fn write(writer: &mut Writer, topology: &Topology) {
    writer.write_u64(topology.epoch.0);
    writer.write_u64(topology.cluster.0);
    let shards = topology.shards;
    writer.write_u16(shards.max_shards().get());
    if let Sharding::Growing(_) = shards.sharding() {
        writer.write_count(shards.count() - 1);
        shards.shards().skip(1).for_each(|shard| writer.write_u16(shard.0));
    }
    writer.write_replication_factor(topology.factor);
    writer.write_node_id(topology.next_node);
    writer.write_count(topology.nodes.len());
    for node in topology.nodes() {
        writer.write_node_id(node.id);
        writer.write_u64(node.incarnation.0);
        writer.write_address(&node.client);
        writer.write_address(&node.peer);
        writer.write_node_state(node.state);
        writer.write_zone(node.zone.as_ref());
    }
    for (_, group) in topology.groups() {
        writer.write_node_set(&group.voters);
        writer.write_option(group.running.as_ref(), Writer::write_move);
        writer.write_option(group.pinned, Writer::write_node_id);
    }
    writer.write_count(topology.settings.len());
    for (name, value) in &topology.settings {
        writer.write_str(name);
        writer.write_str(value);
    }
}

pub(super) fn encoding_version(topology: &Topology) -> u8 {
    match topology.shards.sharding() {
        Sharding::Fixed(_) => 1,
        Sharding::Growing(_) => 2,
    }
}

pub(super) fn read(reader: &mut Reader<'_>, version: u8) -> Result<Topology> {
    let epoch = Epoch(reader.read_u64()?);
    let cluster = ClusterId(reader.read_u64()?);
    let most = reader.read_u16()?;
    let most =
        ShardCount::new(most).map_err(|_| reader.malformed_error("invalid number of shards"))?;
    let shards = match version {
        1 => ShardMap::from(most),
        _ => open_shards(reader, most)?,
    };
    let factor = reader.read_replication_factor()?;
    let next_node = reader.read_node_id()?;
    let nodes = nodes(reader)?;
    let groups = shards.groups();
    let groups = groups.map(|shard| Ok((shard, group(reader)?))).collect::<Result<_>>()?;
    let settings = settings(reader)?;
    Ok(Topology { epoch, cluster, shards, factor, next_node, nodes, groups, settings })
}

fn open_shards(reader: &mut Reader<'_>, most: ShardCount) -> Result<ShardMap> {
    let mut shards = Sharding::Growing(most).initial_map();
    let mut last = ShardId(1);
    reader.read_sequence(|reader| {
        let shard = ShardId(reader.read_u16()?);
        if shard <= last || shard.0 > most.get() {
            return Err(reader.malformed_error("a shard out of order"));
        }
        last = shard;
        shards.add_shard(shard);
        Ok(())
    })?;
    Ok(shards)
}

fn nodes(reader: &mut Reader<'_>) -> Result<BTreeMap<crate::node::NodeId, Node>> {
    let mut nodes = BTreeMap::new();
    reader.read_sequence(|reader| {
        let node = Node {
            id: reader.read_node_id()?,
            incarnation: Incarnation(reader.read_u64()?),
            client: reader.read_address()?,
            peer: reader.read_address()?,
            state: reader.read_node_state()?,
            zone: reader.read_zone()?,
        };
        in_order(reader, &nodes, &node.id)?;
        nodes.insert(node.id, node);
        Ok(())
    })?;
    Ok(nodes)
}

fn group(reader: &mut Reader<'_>) -> Result<Replicas> {
    Ok(Replicas {
        voters: reader.read_node_set()?,
        running: reader.read_option(Reader::read_move)?,
        pinned: reader.read_option(Reader::read_node_id)?,
    })
}

fn settings(reader: &mut Reader<'_>) -> Result<BTreeMap<String, String>> {
    let mut settings = BTreeMap::new();
    reader.read_sequence(|reader| {
        let name = reader.read_str()?.to_owned();
        let value = reader.read_str()?.to_owned();
        in_order(reader, &settings, &name)?;
        settings.insert(name, value);
        Ok(())
    })?;
    Ok(settings)
}

/// Fails unless `key` sorts after every key in `before`.
fn in_order<K: Ord, V>(reader: &Reader<'_>, before: &BTreeMap<K, V>, key: &K) -> Result<()> {
    match before.last_key_value().is_some_and(|(last, _)| last >= key) {
        true => Err(reader.malformed_error("entries out of order")),
        false => Ok(()),
    }
}
