//! Tracks the shards whose replicas are known to have diverged. The file `cluster.differences`
//! preserves this state across restarts.
//!
//! # Invariant
//! - A replica that differs from the majority (`Odd`) serves no clients and accepts no leadership
//!   transfer until a comparison of all its records confirms that it is correct. It continues to
//!   vote and to store log entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_topology::{NodeId, ShardCount, ShardId, group_name, log_group};
use parking_lot::Mutex;

use crate::context::NodeContext;
use crate::data_dir::DataDir;
use crate::error::NodeError;
use crate::messages::ReplicaDivergence;
use crate::repair::service::RepairService;
use crate::tasks::{run_blocking, spawn};

const FILE: &str = "cluster.differences";
/// Interval between a divergent replica's attempts to transfer its leadership away.
const INTERVAL: Duration = Duration::from_millis(250);

type ByShard = BTreeMap<u16, ReplicaDivergence>;

pub(crate) struct DivergenceTracker {
    context: NodeContext,
    node: NodeId,
    shards: Mutex<ByShard>,
    /// Serializes writes to the `cluster.differences` file.
    saving: Mutex<()>,
}

impl DivergenceTracker {
    pub(crate) fn read(context: &NodeContext, node: NodeId) -> DivergenceTracker {
        let shards = load(&context.options.data_dir, node);
        let differences = DivergenceTracker {
            context: context.clone(),
            node,
            shards: Mutex::default(),
            saving: Mutex::default(),
        };
        for (shard, difference) in shards.range(..=ShardCount::MAX.get()) {
            differences.change(ShardId(*shard), |_| Some(*difference));
        }
        differences
    }

    pub(crate) fn divergence_by_shard(&self) -> ByShard {
        self.shards.lock().clone()
    }

    pub(super) fn shard_divergence(&self, shard: ShardId) -> Option<ReplicaDivergence> {
        self.shards.lock().get(&shard.0).copied()
    }

    /// Applies `change` to the divergence state of `shard` in memory, and returns whether the state
    /// changed.
    fn change(
        &self,
        shard: ShardId,
        change: impl FnOnce(Option<ReplicaDivergence>) -> Option<ReplicaDivergence>,
    ) -> bool {
        let mut shards = self.shards.lock();
        let old = shards.remove(&shard.0);
        let new = change(old);
        shards.extend(new.map(|new| (shard.0, new)));
        self.context.shards.get(shard).set_divergence(new);
        new != old
    }

    fn save(&self) {
        let _saving = self.saving.lock();
        if let Err(error) =
            save(&self.context.options.data_dir, self.node, &self.divergence_by_shard())
        {
            tracing::warn!(%error, "failed to write {FILE}");
        }
    }
}

/// Returns the shards whose replicas are marked as divergent in the data directory of a stopped
/// node.
pub(crate) fn divergent_shards(data_dir: &DataDir, node: NodeId) -> Vec<ShardId> {
    let odd = load(data_dir, node).into_iter().filter(|(_, it)| *it == ReplicaDivergence::Odd);
    odd.map(|(shard, _)| ShardId(shard)).collect()
}

fn load(data_dir: &DataDir, node: NodeId) -> ByShard {
    let bytes = data_dir.read(FILE).ok().flatten().unwrap_or_default();
    let saved = serde_json::from_slice::<(u64, ByShard)>(&bytes).ok();
    // Ignore the file if it was written under a different node id. It may have been left behind by
    // a node that this one has replaced.
    saved.filter(|(writer, _)| *writer == node.0).unwrap_or_default().1
}

fn save(data_dir: &DataDir, node: NodeId, shards: &ByShard) -> Result<(), NodeError> {
    data_dir.replace(FILE, &serde_json::to_vec(&(node.0, shards)).unwrap_or_default())
}

/// Durably marks the local replica of `shard` as divergent. For use before the node has started.
pub(crate) fn persist_divergence(
    data_dir: &DataDir,
    node: NodeId,
    shard: ShardId,
) -> Result<(), NodeError> {
    let mut shards = load(data_dir, node);
    shards.insert(shard.0, ReplicaDivergence::Odd);
    save(data_dir, node, &shards)
}

/// Updates and persists the divergence state of a shard. Returns whether the state changed.
pub(super) async fn update_divergence(
    service: &Arc<RepairService>,
    shard: ShardId,
    change: impl FnOnce(Option<ReplicaDivergence>) -> Option<ReplicaDivergence>,
) -> bool {
    if !service.differences.change(shard, change) {
        return false;
    }
    service.heartbeats.now.notify_one();
    spawn(yield_leadership_while_divergent(Arc::clone(service), shard));
    let service = Arc::clone(service);
    // The only possible error is a panic in the blocking task, which has already been logged.
    let _ = run_blocking("save differences", move || service.differences.save()).await;
    true
}

pub(super) async fn record_outvoted(service: &Arc<RepairService>, shard: ShardId) {
    if service.node.group(shard).is_ok()
        && update_divergence(service, shard, |_| Some(ReplicaDivergence::Odd)).await
    {
        let node = service.knowledge.id();
        tracing::error!(
            "node {node} stops serving {} until all its records have been compared",
            group_name(shard)
        );
    }
}

/// Keeps transferring leadership away while the local replica is divergent. Such a replica can
/// still win an election if it is the only one with all log entries.
pub(super) async fn yield_leadership_while_divergent(service: Arc<RepairService>, shard: ShardId) {
    while service.context.shards.get(shard).is_divergent() && !service.lifetime.is_stopping() {
        if let Ok(group) = service.node.group(shard)
            && let Some(to) = service.transfers.fitness.successor(&group).await
            && let Err(error) = service.transfers.transfer(shard, to).await
        {
            log_group!(WARN, shard, %to, %error, "leadership not transferred");
        }
        service.lifetime.sleep_unless_stopping(INTERVAL).await;
    }
}
