//! Starts a clustered server's node and its write path, which has one queue per shard.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use aryavarth::KvStore;
use aryavarth_connections::net::{WorkerMessage, Workers};
use aryavarth_node::{
    ClusterHandle, ClusterNode, ClusterOptions, LocalShards, NodeError, StartupMode, ViewPublisher,
};
use aryavarth_settings::Config;
use aryavarth_topology::{Mode, ShardCount, ShardId};
use aryavarth_write_path::metrics::LogMetrics;
use aryavarth_write_path::{Log, QueueId, QueueRouting, WriteQueues};
use tokio::runtime::Runtime;

use crate::cluster_adapters::raft_log::{CompletionTask, RaftLog};
use crate::dispatch::node_host::ServerHost;
use crate::server::Server;

/// A clustered server that is being started.
pub(crate) struct NodeBuilder {
    runtime: Runtime,
    options: ClusterOptions,
    completion_task: CompletionTask,
    write_queues: WriteQueues,
}

impl NodeBuilder {
    /// Creates the write path, and keeps what is needed to start the node once the server exists.
    pub fn new(
        options: ClusterOptions,
        runtime: Runtime,
        store: KvStore,
        metrics: &Arc<LogMetrics>,
    ) -> (NodeBuilder, WriteQueues, ClusterHandle) {
        let shards = Arc::new(LocalShards::default());
        let (write_queues, completion_task) = create_write_queues(options.mode, &shards, metrics);
        let clustered = ClusterHandle {
            timing: options.timing,
            node: OnceLock::new(),
            views: Arc::new(ViewPublisher::new(shards.route_change_signal())),
            shards,
            store,
            runtime: runtime.handle().clone(),
        };
        let builder =
            NodeBuilder { runtime, options, completion_task, write_queues: write_queues.clone() };
        (builder, write_queues, clustered)
    }

    /// Starts the node.
    pub fn start(self, server: &Arc<Server>, mode: StartupMode) -> Result<(), NodeError> {
        let Some(cluster) = &server.cluster else { return Ok(()) };
        self.runtime.spawn(complete_committed_batches(
            self.completion_task,
            self.write_queues,
            &server.workers,
        ));
        wake_on_route_changes(&cluster.shards, &server.workers);
        let parts =
            (cluster.store.clone(), Arc::clone(&cluster.shards), Arc::clone(&cluster.views));
        let host = Arc::new(ServerHost(Arc::downgrade(server)));
        let node = ClusterNode::start(self.runtime, self.options, parts, host, mode)?;
        // This cannot fail, because the node is started only once.
        let _ = cluster.node.set(node);
        Ok(())
    }
}

/// Determines how the node finds its cluster, taking the `join` setting into account.
pub(super) fn apply_join_setting(
    start: StartupMode,
    config: &Config,
) -> Result<StartupMode, NodeError> {
    let nodes: BTreeSet<String> = config.join.iter().map(ToString::to_string).collect();
    let mut nodes: Vec<String> = nodes.into_iter().collect();
    if nodes.is_empty() {
        return Ok(start);
    }
    if start != StartupMode::Resume {
        let detail =
            "it excludes --init: found the cluster with `aryavarth cluster init`".to_owned();
        return Err(NodeError::Setting { setting: "join", detail });
    }
    // If `join` lists only one address, do not treat it as the complete member list. It may be a
    // service name that can resolve to any node.
    let own = config.peer_address.map(|own| own.to_string());
    Ok(match nodes.len() == 1 && nodes.first() != own.as_ref() {
        true => StartupMode::Join { member: nodes.remove(0) },
        false => StartupMode::Listed { nodes },
    })
}

pub(crate) fn wake_on_route_changes(shards: &LocalShards, workers: &Workers) {
    let workers = workers.all().to_vec();
    let wake = move || workers.iter().for_each(|worker| worker.send(WorkerMessage::Resume));
    shards.route_change_signal().set_waker(wake);
}

/// Completes batches once they are committed, and wakes the workers.
pub(crate) fn complete_committed_batches(
    completion_task: CompletionTask,
    write_queues: WriteQueues,
    workers: &Workers,
) -> impl Future<Output = ()> + Send + 'static {
    let workers = workers.all().to_vec();
    let wake = move || workers.iter().for_each(|worker| worker.notify_batches_completed());
    completion_task.run(write_queues, wake)
}

/// Creates a write queue for every possible shard, and the task that completes their batches.
pub(crate) fn create_write_queues(
    mode: Mode,
    shards: &Arc<LocalShards>,
    metrics: &Arc<LogMetrics>,
) -> (WriteQueues, CompletionTask) {
    let (completion_task, completions) = CompletionTask::new();
    let log = |shard: ShardId| {
        let shards = Arc::clone(shards);
        let completions = completions.clone();
        let log =
            RaftLog::new(QueueId::from_shard(shard), shards, completions, Arc::clone(metrics));
        Arc::new(log) as Arc<dyn Log>
    };
    let logs = ShardCount::MAX.shards().map(log);
    let routing = match mode {
        Mode::Sharded => QueueRouting::Slots(Arc::clone(shards.slots())),
        Mode::Replicated => QueueRouting::FirstShard,
    };
    (WriteQueues::new(routing, logs), completion_task)
}
