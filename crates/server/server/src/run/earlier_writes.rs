//! Waits until earlier writes have been synced or replicated, for `WAIT` and `WAITAOF`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::clients::Client;
use aryavarth_keyspace::Data;
use aryavarth_node::ClusterHandle;
use aryavarth_replication::EntryIndex;
use aryavarth_topology::{META_GROUP, ShardId};
use aryavarth_write_path::{BatchId, QueueId, SyncQueue};

use crate::psync::primary::feed::ReplicationFeed;
use crate::run::ServerContext;

/// Initial interval between checks of the followers' progress.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The longer polling interval used once the first checks have not succeeded.
const SLOW_INTERVAL: Duration = Duration::from_millis(20);

/// Selects whose acknowledgements count toward the number of replicas that `WAIT` or `WAITAOF` asks
/// for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AckCountMode {
    /// Counts only the other cluster nodes, which sync a write to disk before acknowledging it.
    Synced,
    /// Counts both other cluster nodes and external replicas, even though a replica may hold a
    /// write only in memory.
    Anywhere,
}

/// Lets a command wait for all writes that preceded it. Also holds the number of replicas that must
/// have those writes, and the deadline for the wait.
pub(crate) struct PriorWritesBarrier {
    data: Arc<Data>,
    cluster: Option<Arc<ClusterHandle>>,
    sync_queue: Arc<SyncQueue>,
    feed: Arc<ReplicationFeed>,
    /// A weak reference to the client, which may disconnect during the wait.
    client: Weak<Client>,
    /// The batches whose completion implies that all earlier writes have completed.
    written: Vec<BatchId>,
    replicas: i64,
    until: Option<Duration>,
}

impl PriorWritesBarrier {
    pub fn from_context(
        cx: &mut ServerContext<'_, '_>,
        replicas: i64,
        longest: Option<Duration>,
    ) -> PriorWritesBarrier {
        PriorWritesBarrier {
            written: cx.data_context().propose_open_batches(),
            data: Arc::clone(&cx.server().data),
            cluster: cx.server().cluster.clone(),
            sync_queue: Arc::clone(&cx.server().log.sync_queue),
            feed: Arc::clone(&cx.server().primary.feed),
            client: Arc::downgrade(cx.session.client()),
            replicas,
            until: longest.map(|longest| clock::monotonic_now() + longest),
        }
    }

    /// Returns whether to stop waiting, because the client has disconnected, the node is shutting
    /// down, or the deadline has passed.
    fn is_over(&self) -> bool {
        self.client.strong_count() == 0
            || self.cluster.is_some() && self.data.shutdown_signal().is_requested()
            || self.until.is_some_and(|until| clock::monotonic_now() >= until)
    }

    /// Returns how long to sleep before checking again whether the wait
    /// [is over](PriorWritesBarrier::is_over).
    fn pause(&self) -> Duration {
        let left = self.until.map(|until| until.saturating_sub(clock::monotonic_now()));
        left.map_or(SLOW_INTERVAL, |left| left.min(SLOW_INTERVAL))
    }

    /// Waits until all earlier writes have completed or the timeout expires.
    async fn completed(&self) {
        for &batch in &self.written {
            while !self.data.is_complete(batch) && !self.is_over() {
                let _ =
                    tokio::time::timeout(self.pause(), self.data.wait_for_completion(batch)).await;
            }
        }
    }

    fn is_complete(&self) -> bool {
        self.written.iter().all(|batch| self.data.is_complete(*batch))
    }

    /// Returns whether all earlier writes have committed successfully.
    fn has_succeeded(&self) -> bool {
        let has_failed = |batch: &BatchId| self.data.has_failed(*batch);
        self.is_complete() && !self.written.iter().any(has_failed)
    }

    /// Blocks until the earlier writes are synced, and returns whether the sync succeeded. This
    /// method is for standalone servers.
    pub fn sync_now(&self) -> bool {
        let is_done = || self.is_complete() || self.is_over();
        self.data.block_until(QueueId::FIRST, is_done);
        let left = self.until.map(|until| until.saturating_sub(clock::monotonic_now()));
        self.has_succeeded() && self.sync_queue.sync_now(left)
    }

    /// Waits for the earlier writes to complete, and syncs them to this cluster node's disk.
    /// Returns whether both the writes and the sync succeeded.
    pub async fn sync(&self) -> bool {
        self.completed().await;
        let has_succeeded = self.has_succeeded();
        let data = Arc::clone(&self.data);
        let synced = tokio::task::spawn_blocking(move || data.sync().is_ok()).await;
        has_succeeded && synced.unwrap_or(false)
    }

    /// Waits for enough followers or for the timeout, and returns how many have received all
    /// earlier writes.
    pub async fn wait_for_replicas(&self, copies: AckCountMode) -> i64 {
        self.completed().await;
        if !self.is_complete() {
            // The number of replicas is unknown until the writes have completed.
            return 0;
        }
        let Some(cluster) = &self.cluster else { return 0 };
        let mark = ShardLogPositions::capture(cluster);
        let begun = clock::monotonic_now();
        let feed = &self.feed;
        // A replica that connects later receives these writes in its snapshot.
        let offset = (copies == AckCountMode::Anywhere).then(|| feed.last_change_offset());
        if offset.is_some() {
            feed.request_acks();
        }
        loop {
            let replicas = offset.map_or(0, |offset| feed.count_acked_replicas(offset));
            let reached = (mark.caught_up_follower_count(cluster) + replicas) as i64;
            if reached >= self.replicas || self.is_over() {
                return reached;
            }
            let waited = clock::monotonic_now().saturating_sub(begun);
            let pause = if waited < SLOW_INTERVAL * 5 { POLL_INTERVAL } else { self.pause() };
            tokio::time::sleep(pause).await;
        }
    }
}

/// The log positions that followers must reach, one for each shard that this node led when they
/// were captured.
#[derive(Debug)]
pub(crate) struct ShardLogPositions(Vec<(ShardId, EntryIndex)>);

impl ShardLogPositions {
    /// Captures log positions that cover all acknowledged writes. The positions are read directly
    /// from the logs, because the status that a Raft group reports may be out of date.
    pub(crate) fn capture(cluster: &ClusterHandle) -> ShardLogPositions {
        let applied =
            |shard| Some((shard, cluster.shards.get(shard).group()?.last_applied()?.index));
        ShardLogPositions(cluster.shards.locally_led_shards().filter_map(applied).collect())
    }

    /// Returns how many followers have reached these positions, taking the minimum over all shards,
    /// or 0 if this node leads none.
    pub(crate) fn caught_up_follower_count(&self, cluster: &ClusterHandle) -> usize {
        let count = |(shard, index): &(ShardId, EntryIndex)| {
            debug_assert_ne!(*shard, META_GROUP);
            let Some(group) = cluster.shards.get(*shard).group() else { return 0 };
            let status = group.status();
            let others = status.members.iter().filter(|member| member.node != group.node());
            others.filter(|member| member.matched >= Some(*index)).count()
        };
        self.0.iter().map(count).min().unwrap_or(0)
    }
}
