//! What each surviving node reports and does during a recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aryavarth::WriteBatch;
use aryavarth_replication::engine::forced::{self, Restart};
use aryavarth_replication::{EngineStore, EntryId, NodeStore};
use aryavarth_topology::{Change, META_GROUP, NodeId, ShardId, Topology};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::readmission::{self, NodeRecord};
use super::{SILENCE, exclusion};
use crate::error::NodeError;
use crate::member::Member;
use crate::meta_group::stored_topology;
use crate::peers::messages::{PeerRequest, PeerResponse};
use crate::reserved;
use crate::tasks::{blocking, spawn};

/// The term and the index of an entry. Of two logs, the one with the greater last entry is newer.
pub(super) type Entry = (u64, u64);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    Report,
    /// Refused if one of these nodes answers.
    CheckSilent(BTreeSet<u64>),
    Exclude(BTreeSet<u64>),
    /// The leader of the meta group writes the excluded nodes to the topology, and readmits these.
    RemoveExcluded(Vec<NodeRecord>),
    /// A recovered meta group readmits these nodes.
    Force(Force, Vec<NodeRecord>),
}

/// Makes the receiver the only member of a group. [`Restart`] describes the fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Force {
    pub shard: u16,
    /// The order is void unless this is still the last entry of the replica.
    pub last: Option<Entry>,
    pub base: Entry,
    pub later: BTreeSet<u16>,
    pub heirs: BTreeSet<u16>,
}

/// What a node has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Survivor {
    pub record: NodeRecord,
    /// The peer addresses of removed nodes that run.
    pub removed: BTreeMap<u64, String>,
    /// Encoded.
    pub topology: Vec<u8>,
    pub excluded: BTreeSet<u64>,
    /// Whether corruption hides some of its keys.
    pub is_corrupt: bool,
    pub replicas: BTreeMap<u16, Replica>,
    /// By shard: the latest term that the node knows.
    pub terms: BTreeMap<u16, u64>,
    /// By shard: the last entry that a leader has reported as committed.
    pub committed: BTreeMap<u16, u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Replica {
    /// `None` if it has not received its first snapshot.
    pub last: Option<Entry>,
    /// A snapshot has brought some effects of the entries up to this index, which the log lacks.
    pub horizon: Option<u64>,
    pub voter_sets: Vec<BTreeSet<u64>>,
    pub split_off: BTreeSet<u16>,
}

impl Replica {
    pub(super) fn last_index(&self) -> u64 {
        self.last.map_or(0, |(_, index)| index)
    }
}

pub(crate) async fn answer(
    member: &Arc<Member>,
    request: Request,
) -> Result<PeerResponse, NodeError> {
    match request {
        Request::Report => {
            let member = Arc::clone(member);
            let survivor = blocking("read the logs", move || report(&member)).await??;
            return Ok(PeerResponse::Survivor(Box::new(survivor)));
        }
        Request::CheckSilent(nodes) => check_silent(member, nodes).await?,
        Request::Exclude(nodes) => exclusion::add(member, nodes).await?,
        Request::RemoveExcluded(readmitted) => {
            let topology = member.topology().ok_or(NodeError::NoCluster)?;
            let mut changes = exclusion::changes(&member.node, &topology);
            changes.extend(readmission::changes(&readmitted)?);
            for change in changes {
                member.meta.log(&change).await?;
            }
            member.broadcast_topology().await;
        }
        // In a task of its own: a broken connection must not reopen a group that is being changed.
        Request::Force(order, readmitted) => {
            spawn(force(Arc::clone(member), order, readmitted)).await.map_err(|error| {
                NodeError::System { operation: "recover a shard", detail: error.to_string() }
            })??
        }
    }
    Ok(PeerResponse::Done)
}

fn last_entry(data: &EngineStore, shard: ShardId) -> Result<Option<Entry>, NodeError> {
    Ok(forced::last_entry(data, shard)?.map(|id| (id.term.0, id.index.0)))
}

fn report(member: &Member) -> Result<Survivor, NodeError> {
    let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect();
    let topology = member.topology().ok_or(NodeError::NoCluster)?;
    let mut survivor = Survivor {
        record: NodeRecord::of(member),
        removed: readmission::running_nodes(member, &topology),
        topology: topology.encode(),
        excluded: ids(&member.node.roster().excluded()),
        is_corrupt: member.context.store.hides_keys(),
        ..Survivor::default()
    };
    for shard in member.data.shards() {
        let replica = Replica {
            last: last_entry(&member.data, shard)?,
            horizon: member.data.inconsistent_until(shard)?.map(|entry| entry.index.0),
            voter_sets: forced::voter_sets(&member.data, shard)?.iter().map(ids).collect(),
            split_off: member.data.known_splits(shard).iter().map(|shard| shard.0).collect(),
        };
        survivor.replicas.insert(shard.0, replica);
    }
    let raise = |highest: &mut BTreeMap<u16, u64>, shard, value: u64| {
        let known = highest.entry(shard).or_default();
        *known = value.max(*known);
    };
    for group in member.node.groups() {
        raise(&mut survivor.terms, group.shard().0, group.status().leadership.term.0);
    }
    let known = member.known();
    known.leaders.iter().for_each(|(shard, (term, _))| raise(&mut survivor.terms, shard.0, *term));
    for led in known.last_seen.heartbeats().flat_map(|(_, heartbeat)| &heartbeat.led) {
        raise(&mut survivor.committed, led.shard, led.committed.unwrap_or(0));
    }
    Ok(survivor)
}

async fn check_silent(member: &Member, nodes: BTreeSet<u64>) -> Result<(), NodeError> {
    let answers = nodes.into_iter().map(|node| async move {
        member.peers.ask(NodeId(node), &PeerRequest::Health, SILENCE).await.ok().map(|_| node)
    });
    match join_all(answers).await.into_iter().flatten().next() {
        Some(node) => Err(NodeError::Refused(format!(
            "node {node} answers node {}, so it is not lost: repair the network, or stop it",
            member.id()
        ))),
        None => Ok(()),
    }
}

async fn force(
    member: Arc<Member>,
    order: Force,
    readmitted: Vec<NodeRecord>,
) -> Result<(), NodeError> {
    let shard = ShardId(order.shard);
    let keeping = member.replica_changes.lock().await;
    if member.node.group(shard).is_err() {
        member.node.create_group(shard).await?;
    }
    member.node.stop_group(shard).await?;
    let stopped = Arc::clone(&member);
    let restarted =
        blocking("recover a shard", move || restart(&stopped, &order, &readmitted)).await;
    member.follow_group(&member.node.reopen_group(shard).await?);
    restarted??;
    member.note_replicas()?;
    drop(keeping);
    tracing::warn!("shard {shard} recovered: this node has its only copy");
    if shard == META_GROUP
        && let Some(topology) = stored_topology(&member.context.store)?
    {
        member.meta.note_topology(topology);
        member.broadcast_topology().await;
    }
    Ok(())
}

fn restart(member: &Member, order: &Force, readmitted: &[NodeRecord]) -> Result<(), NodeError> {
    let (shard, excluded) = (ShardId(order.shard), member.node.roster().excluded());
    let is_current = last_entry(&member.data, shard)? == order.last;
    let Some(&lost) = excluded.first().filter(|_| is_current) else {
        return Err(NodeError::Later(format!("shard {shard} has changed meanwhile")));
    };
    forced::apply_all(&member.data, shard)?;
    let mut effects = WriteBatch::new();
    if shard == META_GROUP {
        effects.set(reserved::TOPOLOGY, recovered_topology(member, readmitted)?.encode());
    }
    let shards = |numbers: &BTreeSet<u16>| numbers.iter().copied().map(ShardId).collect();
    let heirs: BTreeSet<ShardId> = shards(&order.heirs);
    if let Some(mark) = member.clocks.mark(shard)? {
        // As in a split: expired keys must not return.
        heirs
            .iter()
            .for_each(|heir| _ = effects.set(reserved::clock_key(*heir), mark.0.to_le_bytes()));
    }
    let restart = Restart {
        shard,
        base: EntryId::new(order.base.0, order.base.1),
        member: (member.id(), member.context.options.peer.to_string()),
        later: shards(&order.later),
        heirs,
        lost,
        effects,
    };
    Ok(restart.write(&member.data)?)
}

/// The newest topology, without the lost nodes. The reconciler adopts the new voters of the shards.
fn recovered_topology(member: &Member, readmitted: &[NodeRecord]) -> Result<Topology, NodeError> {
    // The replica may be behind what other nodes have reported, or corrupt.
    let stored = stored_topology(&member.context.store).ok().flatten();
    let all = stored.into_iter().chain(member.topology().as_deref().cloned());
    let mut topology = all.max_by_key(Topology::epoch).ok_or(NodeError::NoCluster)?;
    let mut changes = exclusion::changes(&member.node, &topology);
    changes.extend(readmission::changes(readmitted)?);
    let running = topology.replicas(META_GROUP).and_then(|group| group.running.clone());
    changes.extend(running.map(|step| Change::AbortMove { shard: META_GROUP, step }));
    changes.push(Change::AdoptVoters { shard: META_GROUP, voters: [member.id()].into() });
    for change in changes {
        topology.apply(&change)?;
    }
    Ok(topology)
}
