//! `aryavarth cluster fork`: turns copies of the directories of a cluster into a new cluster.
//!
//! Volume snapshots cannot simply be started, for two reasons. They carry the id of their cluster,
//! so they would compete with the original nodes and write into the same backup history. They are
//! also never taken at the same instant, so the older ones have forgotten votes and entries that
//! the newer ones rely on, which Raft does not tolerate.
//!
//! A fork solves both problems offline, with the steps of a [recovery](super). For each group it
//! chooses the most advanced replica, makes that replica the only voter, and discards the others.
//! It then gives all directories a new cluster id. When the nodes start, the reconciler copies each
//! group to the other nodes again. No data is copied by the fork itself, so it takes about as long
//! as opening the stores.
//!
//! Each shard is consistent as of the snapshot from which it continues. Different shards may
//! continue from snapshots of different times.
//!
//! # Invariants
//! - Nothing is changed unless every shard has a consistent replica in one of the directories.
//! - No node starts on a directory that is only partly rewritten, and repeating the command with
//!   the same directories completes an interrupted fork.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use aryavarth::{Create, KvStore, Options, Timekeeper, WriteBatch};
use aryavarth_replication::engine::forced::{self, ForcedRestart};
use aryavarth_replication::{EngineStore, EntryId, NodeStore};
use aryavarth_topology::{
    Address, ClusterId, ClusterVersion, META_GROUP, Mode, Node, NodeId, NodeState, ShardId,
    Sharding, SlotOwners, Topology, TopologyChange,
};

use super::plan::{RecoveryPlan, RecoveryScope, RecoverySource, Survivors};
use super::survivor::read_surviving_replica;
use crate::data_dir::DataDir;
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, MembershipPhase, StoreReplicaStatus};
use crate::files::{saved_topology, unfinished_fork};
use crate::membership::claims::UNCONFIRMED_MARKER_FILE;
use crate::messages::recovery::SurvivorReport;
use crate::meta_group::stored_topology;
use crate::repair::{differences, replacement};
use crate::shards::splitting;
use crate::{exclusion, reserved};

/// The cluster that [`fork`] has created.
#[derive(Clone, Debug)]
pub struct ForkedCluster {
    /// The id of the cluster from which the directories were copied.
    pub origin: ClusterId,
    /// The topology of the new cluster.
    pub topology: Topology,
    pub nodes: Vec<ForkedNode>,
}

/// A node of a cluster that [`fork`] has created.
#[derive(Clone, Debug)]
pub struct ForkedNode {
    pub node: NodeId,
    pub directory: PathBuf,
    /// The shards whose data is taken from this node's directory.
    pub shards: Vec<ShardId>,
}

/// The open directory of one node.
struct Directory {
    data_dir: DataDir,
    identity_file: IdentityFile,
    cluster: ClusterId,
    node: NodeId,
    sharding: Sharding,
    /// The id of the original cluster. It differs from `cluster` only after an interrupted fork.
    origin: ClusterId,
    store: KvStore,
    groups: EngineStore,
}

type Directories = BTreeMap<NodeId, Directory>;

/// Rewrites the data directories of stopped nodes so that the nodes form a new, independent
/// cluster. The new cluster inherits only the data, users and settings of the original. `options`
/// are used to open the stores.
///
/// # Errors
/// Returns [`NodeError::Refused`] if the directories do not belong together or lack a shard, and
/// [`NodeError::Store`] if a store is in use. Nothing has been modified in either case.
pub fn fork(data_dirs: &[DataDir], options: &Options) -> Result<ForkedCluster, NodeError> {
    let directories = open_all(data_dirs, options)?;
    let origin = common_origin(&directories)?;
    let topology = newest_topology(&directories)?;
    ClusterVersion::NEWEST.check_compatible_with(topology.version())?;
    let plan = choose_replicas(&directories, &topology)?;
    check_complete(&directories, &topology, &plan).map_err(|why| refusal(&why))?;

    for directory in directories.values() {
        unfinished_fork::mark_fork_started(&directory.data_dir, origin)?;
    }
    let (topology, plan) = apply_logs(&directories, plan)?;
    check_complete(&directories, &topology, &plan).map_err(|why| {
        NodeError::Refused(format!(
            "{why}. No node starts on these directories until a fork has succeeded"
        ))
    })?;
    let cluster = ClusterId(data_dirs[0].random_nonzero());
    let topology = forked_topology(&directories, topology, &plan)?.with_cluster_id(cluster);
    restart_groups(&directories, &topology, &plan)?;
    let nodes = directories.values().map(|directory| directory.join(&topology, &plan));
    let nodes = nodes.collect::<Result<_, _>>()?;
    for directory in directories.into_values() {
        directory.store.close()?;
        unfinished_fork::mark_fork_finished(&directory.data_dir)?;
    }
    Ok(ForkedCluster { origin, topology, nodes })
}

fn refusal(why: &str) -> NodeError {
    NodeError::Refused(format!("{why}; nothing was changed"))
}

fn open_all(data_dirs: &[DataDir], options: &Options) -> Result<Directories, NodeError> {
    let mut directories = Directories::new();
    for data_dir in data_dirs {
        let directory = Directory::open(data_dir, options)?;
        let node = directory.node;
        if let Some(other) = directories.insert(node, directory) {
            return Err(refusal(&format!(
                "{} and {} both belong to node {node}: name only the newer one",
                other.name(),
                data_dir.directory().display()
            )));
        }
    }
    Ok(directories)
}

/// Returns the id of the cluster to which all directories belong.
fn common_origin(directories: &Directories) -> Result<ClusterId, NodeError> {
    let first = directories.values().next().ok_or_else(|| refusal("no directory was named"))?;
    // Normally all directories have the same cluster ID. That is also true if an earlier fork was
    // interrupted while it was removing its marker files.
    if directories.values().all(|other| other.cluster == first.cluster) {
        return Ok(first.cluster);
    }
    match directories.values().find(|other| other.origin != first.origin) {
        None => Ok(first.origin),
        Some(other) => Err(refusal(&format!(
            "{} and {} belong to different clusters",
            first.name(),
            other.name()
        ))),
    }
}

/// Returns the newest topology stored in any of the directories.
fn newest_topology(directories: &Directories) -> Result<Topology, NodeError> {
    let known = directories.values().flat_map(|directory| {
        // A saved topology may be left over from an earlier cluster.
        let is_own =
            |it: &Topology| [directory.cluster, directory.origin].contains(&it.cluster_id());
        let saved = saved_topology::read(&directory.data_dir).filter(is_own);
        [stored_topology(&directory.store).ok().flatten(), saved]
    });
    let newest = known.flatten().max_by_key(Topology::epoch);
    newest.ok_or_else(|| refusal("none of the directories records the nodes of its cluster"))
}

/// Chooses the replica from which each Raft group is restarted.
fn choose_replicas(
    directories: &Directories,
    topology: &Topology,
) -> Result<RecoveryPlan, NodeError> {
    let mut survivors = Survivors::new();
    for (node, directory) in directories {
        let mut survivor = SurvivorReport::default();
        // Skip divergent replicas, because their records are known to be wrong and no other replica
        // would remain to repair them.
        let odd = differences::divergent_shards(&directory.data_dir, *node);
        for shard in directory.groups.shards().into_iter().filter(|shard| !odd.contains(shard)) {
            survivor.replicas.insert(shard.0, read_surviving_replica(&directory.groups, shard)?);
        }
        survivors.insert(node.0, survivor);
    }
    RecoveryPlan::with_scope(topology.shards(), survivors, RecoveryScope::All)
}

/// Checks that every directory belongs to a member of the cluster, and that the directories
/// together contain a usable replica of each shard. The error says what the operator must change.
fn check_complete(
    directories: &Directories,
    topology: &Topology,
    plan: &RecoveryPlan,
) -> Result<(), String> {
    let is_member = |node| topology.node(node).is_some_and(|it| it.state != NodeState::Gone);
    if let Some(removed) = directories.values().find(|directory| !is_member(directory.node)) {
        return Err(format!(
            "{} belongs to node {}, which was removed from its cluster: leave it out",
            removed.name(),
            removed.node
        ));
    }
    let inconsistent = plan.inconsistent_shards();
    for (&shard, &(_, source)) in plan.groups.iter().filter(|(shard, _)| **shard != META_GROUP.0) {
        let voters = topology.replicas(ShardId(shard)).map(|group| &group.voters);
        // Require the directory of at least one current voter, because the replica on a node that
        // has left the group may be arbitrarily old.
        let has_voter =
            voters.is_none_or(|it| it.iter().any(|voter| directories.contains_key(voter)));
        if source != RecoverySource::Replica || !has_voter || inconsistent.contains(&shard) {
            let missing = match topology.mode() {
                Mode::Replicated => "the data".to_owned(),
                Mode::Sharded => format!("shard {shard}"),
            };
            let holders: Vec<String> =
                voters.into_iter().flatten().map(NodeId::to_string).collect();
            return Err(format!(
                "none of the directories has a complete copy of {missing}: add a current snapshot of one of the \
                 nodes {}",
                holders.join(", ")
            ));
        }
    }
    Ok(())
}

/// Applies the entire log of each chosen replica, because any entry may have been acknowledged to a
/// client. Returns the resulting topology and recovery plan, which the applied entries may have
/// changed.
fn apply_logs(
    directories: &Directories,
    mut plan: RecoveryPlan,
) -> Result<(Topology, RecoveryPlan), NodeError> {
    loop {
        for (&shard, &(node, source)) in &plan.groups {
            if source == RecoverySource::Replica {
                forced::apply_all_log_entries(&directories[&NodeId(node)].groups, ShardId(shard))?;
            }
        }
        let topology = newest_topology(directories)?;
        let next = choose_replicas(directories, &topology)?;
        if next.groups == plan.groups {
            return Ok((topology, next));
        }
        plan = next;
    }
}

/// Reduces a topology to the given nodes, with a single voter for each group.
fn forked_topology(
    directories: &Directories,
    mut topology: Topology,
    plan: &RecoveryPlan,
) -> Result<Topology, NodeError> {
    let mut changes = Vec::from(exclusion::recovery_reset_changes());
    for (shard, group) in topology.groups() {
        changes.extend(group.running.clone().map(|step| TopologyChange::AbortMove { shard, step }));
        changes.push(TopologyChange::PinLeader { shard, leader: None });
    }
    let mut previous = META_GROUP;
    for (&shard, &(node, _)) in &plan.groups {
        let shard = ShardId(shard);
        if topology.replicas(shard).is_none() {
            changes.push(TopologyChange::Split { shard: previous, into: shard });
        }
        changes.push(TopologyChange::AdoptVoters { shard, voters: [NodeId(node)].into() });
        previous = shard;
    }
    let (kept, left_out): (Vec<&Node>, Vec<&Node>) =
        topology.nodes().partition(|node| directories.contains_key(&node.id));
    for &Node { id: node, .. } in left_out {
        changes.push(TopologyChange::SetNodeState { node, state: NodeState::Gone });
        changes.push(TopologyChange::RemoveNode { node });
    }
    for Node { id, client, peer, .. } in kept {
        let node = *id;
        // Use invalid placeholder addresses, so that neither nodes nor clients are directed to the
        // original cluster, which accepts the same passwords. Each node reports its real addresses
        // when it starts.
        let unknown = |old: &Address| Address::new(&format!("node-{node}.invalid"), old.port());
        changes.push(TopologyChange::SetAddresses {
            node,
            client: unknown(client)?,
            peer: unknown(peer)?,
        });
        changes.push(TopologyChange::SetNodeState { node, state: NodeState::Active });
        changes.push(TopologyChange::cancel_removal(node));
        changes.push(TopologyChange::record_corruption(node, None));
    }
    for change in &changes {
        topology.apply(change)?;
    }
    Ok(topology)
}

/// Restarts each Raft group with the replica chosen by `plan` as its only member. Also writes the
/// new topology to the meta group.
fn restart_groups(
    directories: &Directories,
    topology: &Topology,
    plan: &RecoveryPlan,
) -> Result<(), NodeError> {
    for (node, order) in plan.restart_commands() {
        let node = NodeId(node);
        let groups = &directories[&node].groups;
        let shard = ShardId(order.shard);
        let mut effects = WriteBatch::new();
        if shard == META_GROUP {
            // Create the log if necessary, because in a large cluster the given nodes may have no
            // replica of the meta group.
            groups.log(shard)?;
            effects.set(reserved::TOPOLOGY, topology.encode());
        }
        let address = topology.node(node).map(|node| node.peer.to_string()).unwrap_or_default();
        let restart = ForcedRestart {
            shard,
            base: EntryId::new(order.base.0, order.base.1),
            member: (node, address),
            later: order.later.into_iter().map(ShardId).collect(),
            // In a fork, every shard has its own replica, so none needs to be recreated from the
            // keys of its parent shard. The `lost` field only applies to such shards, so its value
            // is a placeholder.
            heirs: BTreeSet::new(),
            lost: topology.next_node_id(),
            effects,
        };
        restart.reset_replica(groups)?;
    }
    Ok(())
}

impl Directory {
    fn open(data_dir: &DataDir, options: &Options) -> Result<Directory, NodeError> {
        let name = data_dir.directory().display();
        let Some(identity_file) = IdentityFile::read(data_dir)? else {
            return Err(refusal(&format!(
                "{name} is not the directory of a node, because it has no cluster.toml"
            )));
        };
        // If a node was started from this volume snapshot by mistake, it may have detected a disk
        // rollback and marked itself for replacement. Its former identity can still be used,
        // because the store stays intact until the cluster approves the replacement.
        let identity_file =
            replacement::identity_before_replacement(identity_file).unwrap_or(identity_file);
        let MembershipPhase::Member { cluster, node, shards: sharding, replicas } =
            identity_file.phase
        else {
            return Err(refusal(&format!("{name} has not joined a cluster yet: leave it out")));
        };
        if replicas == StoreReplicaStatus::Corrupt {
            return Err(refusal(&format!("{name} has a corrupt store: leave it out")));
        }
        let options = options.clone().disk(Arc::clone(data_dir.disk())).create(Create::Never);
        // Open the store with the cluster's timekeeper, so that no keys expire according to the
        // local clock of the machine that runs the fork.
        let store =
            KvStore::open_with(data_dir.directory(), options.timekeeper(Timekeeper::Cluster))?;
        let slots = Arc::<SlotOwners>::default();
        slots.set_sharding(sharding);
        let groups = reserved::build_engine_store(store.clone(), &slots);
        Ok(Directory {
            groups: splitting::subscribe_to_splits(groups, &slots, sharding, &Arc::default())?,
            origin: unfinished_fork::original_cluster_id(data_dir)?.unwrap_or(cluster),
            data_dir: data_dir.clone(),
            identity_file,
            cluster,
            node,
            sharding,
            store,
        })
    }

    fn name(&self) -> std::path::Display<'_> {
        self.data_dir.directory().display()
    }

    /// Converts this directory into a node of the new cluster.
    ///
    /// Replicas that the plan did not choose are discarded, because two such replicas could elect a
    /// competing leader. The node deletes their keys after startup.
    fn join(&self, topology: &Topology, plan: &RecoveryPlan) -> Result<ForkedNode, NodeError> {
        let mut shards = Vec::new();
        for shard in self.groups.shards() {
            if plan.groups.get(&shard.0).is_none_or(|(node, _)| *node != self.node.0) {
                self.groups.log(shard)?.forget()?;
            } else if shard != META_GROUP {
                shards.push(shard);
            }
        }
        self.groups.sync()?;
        let replicas = match self.store.is_replicated() {
            true => StoreReplicaStatus::Replicas,
            false => StoreReplicaStatus::Nothing,
        };
        let phase = MembershipPhase::Member {
            cluster: topology.cluster_id(),
            node: self.node,
            shards: self.sharding,
            replicas,
        };
        IdentityFile { phase, ..self.identity_file }.write(&self.data_dir)?;
        saved_topology::try_write(&self.data_dir, topology)?;
        self.data_dir.remove(UNCONFIRMED_MARKER_FILE)?;
        Ok(ForkedNode { node: self.node, directory: self.data_dir.directory().to_owned(), shards })
    }
}
