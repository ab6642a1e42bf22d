//! Replaces a node whose store cannot be repaired. The cluster removes the node, and its directory
//! rejoins as a new, empty node that receives its data from the others.
//!
//! ```text
//!  mark the directory as *replacing* ─▶ ask the cluster to replace the old node with a new one
//!      ├─ postponed ─▶ ask again
//!      ├─ rejected ──▶ keep the old identity
//!      └─ approved ──▶ move the store aside ─▶ start with a new id and an empty store
//! ```
//!
//! # Invariants
//! - The corrupt store is moved aside together with its identity file, and only after the other
//!   nodes have agreed. None of it is deleted.
//! - An interrupted replacement resumes at the next startup. A repeated request yields the same
//!   node id, and the store is moved only once.
//! - The other nodes agree only if every shard on the node has a reachable quorum without it.
//! - Once the first request has been sent, no process opens the store as the old node, so a removed
//!   node never votes again. Only an operator can revert this (`on-damage = "stop"`), in which case
//!   the node votes with its complete old store.

use std::io;
use std::sync::Arc;

use aryavarth::{KvStore, Options, Timekeeper};
use aryavarth_settings::OnCorruption;
use aryavarth_topology::{Incarnation, NodeId, Topology};

use crate::StartupMode;
use crate::data_dir::DataDir;
use crate::error::NodeError;
use crate::files::identity_file::{FILE, IdentityFile, MembershipPhase, StoreReplicaStatus};
use crate::files::{saved_topology, unfinished_fork, version_file};
use crate::knowledge::redundancy::{find_sole_replica_shard, sole_replica_error_message};
use crate::membership::claims;
use crate::membership::joining::{self, rejoin_addresses};
use crate::messages::ReplacedNode;
use crate::messages::addresses::AddressClaim;
use crate::options::ClusterOptions;
use crate::repair::{opening, rollback};

/// Name prefix of the directory to which a corrupt store is moved.
const DAMAGED_STORE_PREFIX: &str = "damaged-node-";

/// Opens a node's store. If the store is corrupt and other nodes have all its data, the node is
/// replaced first. If the node's address has changed, this waits until the cluster accepts the new
/// address.
///
/// # Errors
/// Fails for the same reasons as [`KvStore::open_with`], or if the node cannot be replaced.
pub async fn open_or_replace(
    options: &ClusterOptions,
    on_damage: OnCorruption,
    store: Options,
    start: &StartupMode,
) -> Result<KvStore, NodeError> {
    version_file::check_directory_version(options)?;
    unfinished_fork::check_no_unfinished_fork(&options.data_dir)?;
    claims::await_acceptance(options, start).await?;
    // Use the cluster's clock, so that a wrong clock on this host cannot cause keys to expire.
    let store = store.timekeeper(Timekeeper::Cluster);
    let data_dir = &options.data_dir;
    let replaces = on_damage == OnCorruption::Replace;
    match IdentityFile::read(data_dir)?.and_then(identity_before_replacement) {
        Some(_) if replaces => {
            replace(options, &store, start, "found while the node ran").await?;
        }
        // Replacement is disabled, so restore the old identity and keep serving the intact data.
        Some(identity_file) if has_store(data_dir) => identity_file.write(data_dir)?,
        Some(_) => return Err(NodeError::replacement_required(data_dir.directory())),
        None => {}
    }
    match opening::open(data_dir, &store) {
        Err(corruption)
            if (corruption.is_corruption() || corruption.is_unreadable()) && replaces =>
        {
            if let Err(error) =
                replace(options, &store, start, &corruption.describe_without_advice()).await
            {
                tracing::error!(%error, "failed to replace the corrupt store");
                return Err(corruption.into());
            }
            Ok(KvStore::open_with(data_dir.directory(), store)?)
        }
        opened => {
            let opened = opened?;
            match rollback::check_rollback_at_startup(options, &opened, start).await {
                Err(rolled_back @ NodeError::RolledBack { .. }) if replaces => {
                    opened.close()?;
                    if let Err(error) =
                        replace(options, &store, start, &rolled_back.to_string()).await
                    {
                        tracing::error!(%error, "failed to replace a node with a rolled-back disk");
                        return Err(rolled_back);
                    }
                    Ok(KvStore::open_with(data_dir.directory(), store)?)
                }
                checked => checked.map(|()| opened),
            }
        }
    }
}

/// Returns the identity file as it was before the replacement began, or `None` if no replacement is
/// in progress.
pub(crate) fn identity_before_replacement(identity_file: IdentityFile) -> Option<IdentityFile> {
    let MembershipPhase::Replacing { cluster, shards, former: node, incarnation, replicas } =
        identity_file.phase
    else {
        return None;
    };
    Some(IdentityFile {
        incarnation,
        phase: MembershipPhase::Member { cluster, node, shards, replicas },
    })
}

/// Marks a member's data directory for replacement, and returns the new identity file.
///
/// # Errors
/// Returns [`NodeError::Refused`], without changing anything, if the node cannot be replaced.
pub(crate) fn mark_for_replacement(
    data_dir: &DataDir,
    identity_file: IdentityFile,
    topology: &Topology,
) -> Result<IdentityFile, NodeError> {
    let MembershipPhase::Member { cluster, node, shards, replicas } = identity_file.phase else {
        return Err(NodeError::NoCluster);
    };
    // Reject the replacement here only in a single-node cluster. In a larger cluster, leave the
    // decision to the other nodes, which know whether this node still has the only replica of a
    // shard.
    if let Some(shard) =
        find_sole_replica_shard(topology, node).filter(|_| topology.nodes().len() == 1)
    {
        return Err(NodeError::Refused(sole_replica_error_message(node, shard)));
    }
    let incarnation = Incarnation(data_dir.random_nonzero());
    let former = identity_file.incarnation;
    let phase =
        MembershipPhase::Replacing { cluster, shards, former: node, incarnation: former, replicas };
    let identity_file = IdentityFile { incarnation, phase };
    identity_file.write(data_dir)?;
    Ok(identity_file)
}

/// Turns the directory of a corrupt node into a new, empty node. Waits until the cluster approves
/// or rejects the replacement.
///
/// # Errors
/// Fails if the cluster rejects the replacement, in which case the directory is unchanged.
async fn replace(
    options: &ClusterOptions,
    store: &Options,
    start: &StartupMode,
    corruption: &str,
) -> Result<(), NodeError> {
    let data_dir = &options.data_dir;
    // Lock the directory, so that no other process can be running as the old node.
    let _shut = KvStore::lock_directory(data_dir.directory(), store)?;
    let found = IdentityFile::read(data_dir)?.ok_or(NodeError::NoCluster)?;
    let known = saved_topology::read(data_dir).ok_or(NodeError::NoCluster)?;
    let identity_file = match found.phase {
        MembershipPhase::Member { .. } => mark_for_replacement(data_dir, found, &known)?,
        _ => found,
    };
    let before = identity_before_replacement(identity_file).ok_or(NodeError::NoCluster)?;
    let identity = before.identity().ok_or(NodeError::NoCluster)?;
    let node = identity.node;
    tracing::error!(
        %node,
        corruption,
        "store not usable: asking the other nodes to replace this one"
    );
    let AddressClaim { cluster, incarnation, has_moved, .. } =
        AddressClaim::build_address_claim(identity, options.peer, Some(&known));
    let former = ReplacedNode { node: node.0, incarnation, cluster, has_moved };
    let members = rejoin_addresses(&known, node, start);
    let welcome = match joining::request_admission(
        options,
        identity_file.incarnation,
        Some(former),
        &members.into(),
    )
    .await
    {
        Ok(welcome) => welcome,
        Err(error) => {
            // Restore the old identity only if the old store is still in place. An earlier
            // replacement attempt may have moved the store aside and then crashed.
            if has_store(data_dir) {
                before.write(data_dir)?;
            }
            return Err(error);
        }
    };
    put_aside(data_dir, node, &before)?;
    let write = || joining::write_membership_files(data_dir, identity_file.incarnation, &welcome);
    joining::retry_while_disk_full(write).await.map(drop)
}

/// Returns whether the node has been admitted to the cluster but has not received a replica yet.
/// For a node that is being replaced, this becomes true once its old store has been moved aside.
fn awaits_first_replica(data_dir: &DataDir) -> bool {
    // Ignore an unreadable identity file here, because opening the store reports it.
    let Ok(Some(identity_file)) = IdentityFile::read(data_dir) else { return false };
    match identity_file.phase {
        MembershipPhase::Replacing { .. } => !has_store(data_dir),
        MembershipPhase::Member { replicas, .. } => replicas == StoreReplicaStatus::Nothing,
        MembershipPhase::Joining | MembershipPhase::Founding { .. } => false,
    }
}

/// Returns whether the node has moved a corrupt store aside and is still waiting for its first new
/// replica.
pub fn is_being_replaced(data_dir: &DataDir) -> bool {
    let names = data_dir.disk().list(data_dir.directory()).unwrap_or_default();
    names.iter().any(|name| name.starts_with(DAMAGED_STORE_PREFIX))
        && awaits_first_replica(data_dir)
}

/// Returns whether the store is still in the data directory, rather than moved aside.
fn has_store(data_dir: &DataDir) -> bool {
    matches!(KvStore::find_store_folder(&**data_dir.disk(), data_dir.directory()), Ok(Some(_)))
}

/// Moves the corrupt store aside, for the operator to inspect and delete.
fn put_aside(
    data_dir: &DataDir,
    node: NodeId,
    identity_file: &IdentityFile,
) -> Result<(), NodeError> {
    let disk = data_dir.disk();
    let directory = data_dir.directory();
    let to = directory.join(format!("{DAMAGED_STORE_PREFIX}{node}"));
    let put = || -> io::Result<()> {
        disk.create_directory(&to)?;
        if let Some(from) = KvStore::find_store_folder(&**disk, directory)? {
            disk.rename(&from, &to.join(from.file_name().unwrap_or_default()))?;
        }
        // Sync both directories before the new node's identity is written, because the new node
        // must never see the old store. Sync even if nothing was moved, because an earlier attempt
        // may have stopped between the rename and the syncs.
        disk.sync_directory(&to)?;
        disk.sync_directory(directory)
    };
    let failed = |error: io::Error| NodeError::System {
        operation: "move the corrupt store aside",
        detail: format!("{}: {error}", to.display()),
    };
    put().map_err(failed)?;
    identity_file.write(&DataDir::with_disk(Arc::clone(disk), &to))?;
    tracing::warn!(
        directory = %to.display(),
        "corrupt store moved aside, with its {FILE}: delete it once you no longer need it"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aryavarth::disk::sim::{CallKind, CrashPlan, Fault, SimDisk, SyncFailureMode};
    use aryavarth_topology::{
        ClusterId, NewNode, NodeSet, ReplicationFactor, ShardCount, ShardMap, TopologyChange,
    };

    use super::*;

    fn node(id: u64) -> NewNode {
        let address = |port: u64| format!("10.0.0.{id}:{port}").parse().unwrap();
        let client = address(6379);
        let peer = address(16379);
        NewNode { id: NodeId(id), incarnation: Incarnation(id), client, peer, zone: None }
    }

    #[test]
    fn a_cancelled_replacement_restores_the_old_identity_and_remembers_the_corruption() {
        let data_dir = DataDir::with_disk(Arc::new(SimDisk::new()), "/node");
        data_dir.disk().create_directory(data_dir.directory()).unwrap();
        let shards = ShardCount::new(2).unwrap();
        let mut known =
            Topology::bootstrap(ClusterId(7), shards, ReplicationFactor::Three, node(1));
        let voters = (1..=3).map(NodeId).collect();
        for id in 2..=3 {
            known.apply(&TopologyChange::AddNode(node(id))).unwrap();
        }
        for shard in ShardMap::from(shards).groups() {
            known
                .apply(&TopologyChange::AdoptVoters { shard, voters: NodeSet::clone(&voters) })
                .unwrap();
        }
        let shards = known.shards().sharding();
        for replicas in [StoreReplicaStatus::Replicas, StoreReplicaStatus::Corrupt] {
            let phase = MembershipPhase::Member {
                cluster: ClusterId(7),
                node: NodeId(1),
                shards,
                replicas,
            };
            let before = IdentityFile { incarnation: Incarnation(1), phase };
            let identity_file = mark_for_replacement(&data_dir, before, &known).unwrap();
            assert_ne!(identity_file.incarnation, before.incarnation);
            assert_eq!(
                IdentityFile::read(&data_dir).unwrap().and_then(identity_before_replacement),
                Some(before)
            );
        }
    }

    #[test]
    fn a_store_that_was_moved_aside_does_not_return_after_a_power_failure() {
        let disk = SimDisk::new();
        let data_dir = DataDir::with_disk(Arc::new(disk.clone()), "/node");
        let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
        KvStore::open_with(data_dir.directory(), options).unwrap().close().unwrap();
        let shards = ShardCount::new(2).unwrap();
        let known = Topology::bootstrap(ClusterId(7), shards, ReplicationFactor::Three, node(1));
        let cluster = ClusterId(7);
        let replicas = StoreReplicaStatus::Corrupt;
        let shards = known.shards().sharding();
        let phase = MembershipPhase::Member { cluster, node: NodeId(1), shards, replicas };
        let identity_file = IdentityFile { incarnation: Incarnation(1), phase };
        // Make the first attempt fail between the rename and the directory syncs.
        disk.fail_next(CallKind::SyncDirectory, Fault::SyncFails(SyncFailureMode::Kept));
        put_aside(&data_dir, NodeId(1), &identity_file).unwrap_err();
        assert!(!has_store(&data_dir));
        put_aside(&data_dir, NodeId(1), &identity_file).unwrap();
        let restarted = disk.crashed_image(CrashPlan::LoseUnsynced);
        assert!(!has_store(&DataDir::with_disk(Arc::new(restarted), "/node")));
    }

    #[test]
    fn a_replaced_node_awaits_its_first_replica_once_its_store_is_moved_aside() {
        let disk = SimDisk::new();
        let data_dir = DataDir::with_disk(Arc::new(disk.clone()), "/node");
        let options = Options::tiny_for_tests().disk(Arc::new(disk));
        KvStore::open_with(data_dir.directory(), options).unwrap().close().unwrap();
        let shards = ShardCount::new(2).unwrap();
        let mut known =
            Topology::bootstrap(ClusterId(7), shards, ReplicationFactor::Three, node(1));
        known.apply(&TopologyChange::AddNode(node(2))).unwrap();
        let shards = known.shards().sharding();
        let member = |id: u64, replicas: StoreReplicaStatus| IdentityFile {
            incarnation: Incarnation(id),
            phase: MembershipPhase::Member {
                cluster: ClusterId(7),
                node: NodeId(id),
                shards,
                replicas,
            },
        };
        member(1, StoreReplicaStatus::Nothing).write(&data_dir).unwrap();
        assert!(!is_being_replaced(&data_dir), "a node that has only joined");
        let old = member(1, StoreReplicaStatus::Corrupt);
        mark_for_replacement(&data_dir, old, &known).unwrap();
        assert!(!is_being_replaced(&data_dir));
        put_aside(&data_dir, NodeId(1), &old).unwrap();
        assert!(is_being_replaced(&data_dir));
        member(3, StoreReplicaStatus::Nothing).write(&data_dir).unwrap();
        assert!(is_being_replaced(&data_dir));
        member(3, StoreReplicaStatus::Replicas).write(&data_dir).unwrap();
        assert!(!is_being_replaced(&data_dir));
    }

    #[test]
    fn a_node_that_may_be_alone_looks_for_others() {
        let data_dir = DataDir::with_disk(Arc::new(SimDisk::new()), "/node");
        data_dir.disk().create_directory(data_dir.directory()).unwrap();
        let shards = ShardCount::new(2).unwrap();
        let mut known =
            Topology::bootstrap(ClusterId(7), shards, ReplicationFactor::Three, node(1));
        let cluster = ClusterId(7);
        let replicas = StoreReplicaStatus::Corrupt;
        let shards = known.shards().sharding();
        let phase = MembershipPhase::Member { cluster, node: NodeId(1), shards, replicas };
        let identity_file = IdentityFile { incarnation: Incarnation(1), phase };
        let refused = mark_for_replacement(&data_dir, identity_file, &known).unwrap_err();
        assert!(refused.to_string().contains("the only replica of shard 0"), "{refused}");
        // Once a second node exists, the replacement is allowed. The saved topology may be stale,
        // so the second node may have received replicas in the meantime.
        known.apply(&TopologyChange::AddNode(node(2))).unwrap();
        mark_for_replacement(&data_dir, identity_file, &known).unwrap();
    }

    #[test]
    fn all_known_nodes_and_the_configured_one_are_asked() {
        let shards = ShardCount::new(2).unwrap();
        let mut known =
            Topology::bootstrap(ClusterId(7), shards, ReplicationFactor::Three, node(1));
        for id in 2..=3 {
            known.apply(&TopologyChange::AddNode(node(id))).unwrap();
        }
        let asked = |start: &StartupMode| rejoin_addresses(&known, NodeId(2), start);
        let join = |member: &str| StartupMode::Join { member: member.to_owned() };
        let others = ["10.0.0.1:16379", "10.0.0.3:16379"];
        assert_eq!(asked(&StartupMode::Resume), others);
        assert_eq!(asked(&join(others[1])), others);
        let moved = "10.0.0.9:16379";
        assert_eq!(asked(&join(moved)), [others[0], others[1], moved]);
    }
}
