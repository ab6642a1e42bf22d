//! Tracks the progress of each replica, and the clients that are waiting for replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::clients::Client;
use aryavarth_types::rdb::Format;
use aryavarth_write_path::BatchId;

use super::{History, MAX_LAG, ReplicationFeed};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaPhase {
    /// The replica is registered but has no offset in the feed yet.
    Admitted,
    /// The replica is receiving a snapshot, or changes replayed from the change stream.
    Snapshot,
    /// The replica has been sent a snapshot whose length was not announced in advance. Nothing more
    /// is sent until the replica acknowledges the snapshot.
    Loading,
    /// The replica is receiving the live stream.
    Online,
    /// The replica's connection must be closed for the given reason.
    Dropped(&'static str),
}

impl ReplicaPhase {
    pub(super) fn is_connected(self) -> bool {
        !matches!(self, ReplicaPhase::Dropped(_))
    }

    pub(super) fn needs_backlog(self) -> bool {
        matches!(self, ReplicaPhase::Snapshot | ReplicaPhase::Loading | ReplicaPhase::Online)
    }
}

/// The replication state of one connected replica.
#[derive(Clone)]
pub(crate) struct ReplicaProgress {
    pub client: Arc<Client>,
    /// The host that the replica announced, to be reported instead of its connection's address.
    pub host: Option<Box<str>>,
    /// The port on which the replica listens, or 0 if it has not announced one.
    pub port: u16,
    /// The RDB format that the replica announced. See
    /// [`ReplconfOptions::format`](aryavarth_connections::session::ReplconfOptions::format).
    pub(super) format: Option<Format>,
    pub phase: ReplicaPhase,
    /// Whether the replica must send `REPLCONF ACK` within `repl-timeout`.
    pub acknowledges: bool,
    /// The offset up to which the replica's sender thread has read the stream.
    pub(super) sent: u64,
    /// The last offset that the replica acknowledged, and the monotonic time at which that
    /// acknowledgement arrived.
    pub(super) acknowledged: Option<(u64, Duration)>,
}

impl ReplicaProgress {
    pub fn new(client: Arc<Client>, port: u16, format: Option<Format>) -> ReplicaProgress {
        ReplicaProgress {
            client,
            host: None,
            port,
            format,
            phase: ReplicaPhase::Admitted,
            acknowledges: true,
            sent: 0,
            acknowledged: None,
        }
    }

    /// Returns the offset that the replica has acknowledged, or 0 if it has sent no
    /// acknowledgement.
    pub fn offset(&self) -> u64 {
        self.acknowledged.map_or(0, |(offset, _)| offset)
    }

    /// Returns the time since the replica's last acknowledgement, if it has sent one.
    pub fn time_since_ack(&self) -> Option<Duration> {
        self.acknowledged.map(|(_, at)| clock::monotonic_now().saturating_sub(at))
    }

    fn has(&self, offset: u64) -> bool {
        self.phase == ReplicaPhase::Online
            && self.acknowledged.is_some_and(|(has, _)| has >= offset)
    }
}

/// A client that is blocked in `WAIT`.
pub(crate) struct PendingWaitCommand {
    pub client: Arc<Client>,
    /// The batches that must complete before all of the client's earlier writes are in the feed.
    pub written: Vec<BatchId>,
    /// The feed offset that covers the client's writes, once their batches have completed.
    pub offset: Option<u64>,
    /// Number of replicas to wait for.
    pub wanted: usize,
    /// The deadline on the monotonic clock, or `None` to wait indefinitely.
    pub until: Option<Duration>,
}

/// The result of a periodic [`ReplicationFeed::check_replica_timeouts`].
pub(crate) struct FeedCheckResult {
    /// The clients of replicas that were dropped, with the reasons.
    pub dropped: Vec<(Arc<Client>, &'static str)>,
    /// Number of bytes that are kept for slow replicas, beyond the size of the backlog.
    pub excess: usize,
    pub has_replicas: bool,
}

impl History {
    pub(super) fn count_replicas_within_max_lag(&self) -> usize {
        // As in Redis, the lag is counted in whole seconds.
        let most = self.settings.max_lag.as_secs();
        let is_timely =
            |it: &&ReplicaProgress| it.time_since_ack().is_some_and(|lag| lag.as_secs() <= most);
        self.replicas.iter().filter(|it| it.phase == ReplicaPhase::Online).filter(is_timely).count()
    }
}

impl ReplicationFeed {
    /// Returns the offset after the last committed change.
    pub fn last_change_offset(&self) -> u64 {
        self.history.lock().changed_until
    }

    /// Returns the number of replicas that have acknowledged `offset`.
    pub fn count_acked_replicas(&self, offset: u64) -> usize {
        let history = self.history.lock();
        history.replicas.iter().filter(|replica| replica.has(offset.max(history.joined_at))).count()
    }

    /// Returns the replicas that send acknowledgements but have not yet acknowledged `offset`.
    pub fn replicas_behind(&self, offset: u64) -> Vec<ReplicaProgress> {
        let history = self.history.lock();
        let lacks =
            |it: &&ReplicaProgress| it.phase.is_connected() && it.acknowledges && !it.has(offset);
        history.replicas.iter().filter(lacks).cloned().collect()
    }

    pub fn register_wait_command(&self, wait: PendingWaitCommand) {
        let mut history = self.history.lock();
        history.waits.push(wait);
        history.has_news = true;
        self.acknowledged.notify_all();
    }

    /// Blocks for up to `timeout` until a `WAIT` command may be able to complete. Returns the
    /// `WAIT` commands added since the last call.
    pub fn wait_for_activity(&self, timeout: Duration) -> Vec<PendingWaitCommand> {
        let mut history = self.history.lock();
        self.acknowledged.wait_while_for(&mut history, |history| !history.has_news, timeout);
        history.has_news = false;
        std::mem::take(&mut history.waits)
    }

    /// Drops unresponsive replicas, and disables the feed if it has had no replica for a long time.
    /// Also caps the number of bytes by which a replica may fall behind at half of
    /// `client_memory_limit`. Called several times a second.
    pub fn check_replica_timeouts(&self, client_memory_limit: usize) -> FeedCheckResult {
        let mut history = self.history.lock();
        history.max_lag = MAX_LAG.min(client_memory_limit as u64 / 2);
        history.trim();
        let settings = history.settings;
        let mut dropped = Vec::new();
        for replica in &mut history.replicas {
            let silence = match replica.phase {
                // A replica sends empty lines instead of acknowledgements while it loads a
                // snapshot.
                ReplicaPhase::Loading => Some(replica.client.idle_time()),
                ReplicaPhase::Online if replica.acknowledges => replica.time_since_ack(),
                _ => None,
            };
            if silence.is_some_and(|silence| silence > settings.timeout) {
                replica.phase = ReplicaPhase::Dropped("it is silent for longer than repl-timeout");
            }
            if let ReplicaPhase::Dropped(why) = replica.phase {
                dropped.push((Arc::clone(&replica.client), why));
            }
        }
        self.timely.store(history.count_replicas_within_max_lag(), Ordering::Relaxed);
        let has_replicas = !history.replicas.is_empty();
        let alone_for = clock::monotonic_now().saturating_sub(history.last_followed);
        let is_unused = !settings.backlog_time.is_zero() && alone_for > settings.backlog_time;
        if is_unused && !has_replicas && history.tap.is_none() && self.is_enabled() {
            self.observed.set_replication_feed_enabled(false);
            history.restart("the feed is off");
        }
        let excess = history.backlog.len().saturating_sub(settings.backlog_size) as usize;
        let excess = excess + history.stored.as_ref().map_or(0, |it| it.messages.len());
        FeedCheckResult { dropped, excess, has_replicas }
    }
}
