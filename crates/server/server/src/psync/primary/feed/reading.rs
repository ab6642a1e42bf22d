//! The feed operations used by a replica's connection and its sender thread.

use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::clients::ClientId;
use aryavarth_resp::cmd;

use super::{History, MAX_REPLICAS, ReplicaPhase, ReplicaProgress, ReplicationFeed};
use crate::psync::position::ReplicationPosition;

impl ReplicationFeed {
    /// Admits a replica. Returns `false` if there are too many.
    pub fn try_add_replica(&self, replica: ReplicaProgress) -> bool {
        let mut history = self.history.lock();
        let has_room = history.replicas.len() < MAX_REPLICAS;
        if has_room {
            history.replicas.push(replica);
        }
        has_room
    }

    /// Resumes a replica after `offset` if the backlog contains everything that follows it. Returns
    /// the feed's replication ID on success.
    pub fn try_partial_resync(&self, client: ClientId, id: &[u8], offset: u64) -> Option<String> {
        let mut history = self.history.lock();
        let is_readable = offset >= history.field_deadlines_until
            || history.replica(client).is_some_and(|replica| replica.format.is_some());
        let is_kept = self.has(&history) && history.backlog.contains_offset(offset);
        if !(is_kept && is_readable && history.shares_history_with(id, offset)) {
            return None;
        }
        let replica = history.replica(client)?;
        (replica.phase, replica.sent) = (ReplicaPhase::Online, offset);
        history.is_id_known = true;
        Some(history.id.clone())
    }

    /// Starts retaining changes for a replica that is about to receive a snapshot, and enables the
    /// feed unless it is already relaying a source's stream. If this server replicates from a
    /// source, `applied` is the position up to which it has applied that source's stream. The
    /// caller must have locked all keys.
    ///
    /// Returns the position of the snapshot, or `None` while a command from the source is only
    /// partly applied.
    pub fn begin_full_sync(
        &self,
        client: ClientId,
        applied: Option<ReplicationPosition>,
    ) -> Option<ReplicationPosition> {
        let mut history = self.history.lock();
        let position = if history.relayed.is_some() {
            applied.filter(|it| history.is_relaying_from(it))?
        } else {
            self.observed.set_replication_feed_enabled(true);
            history.selected = None;
            if history.backlog.end_offset() == 0 {
                // Append a `PING` so that the offset is not 0. RedisShake does not acknowledge
                // offset 0, so it would never be sent the replication stream.
                history.backlog.append(&cmd("PING").to_resp_bytes());
            }
            ReplicationPosition::new(&history.id, history.backlog.end_offset())
        };
        if let Some(replica) = history.replica(client) {
            (replica.phase, replica.sent) = (ReplicaPhase::Snapshot, position.offset);
        }
        history.is_id_known = true;
        Some(position)
    }

    /// Moves a replica from the snapshot phase to `phase`. Call this before sending the last bytes
    /// of the snapshot.
    pub fn end_snapshot(&self, client: ClientId, phase: ReplicaPhase) {
        if let Some(replica) = self.history.lock().replica(client)
            && replica.phase == ReplicaPhase::Snapshot
        {
            replica.phase = phase;
        }
    }

    /// Returns the next bytes to send to a replica, or an empty buffer if none arrive within
    /// `timeout`.
    ///
    /// # Errors
    /// Returns the reason if the replica has been dropped.
    pub fn read(&self, client: ClientId, timeout: Duration) -> Result<Vec<u8>, &'static str> {
        let mut history = self.history.lock();
        let must_wait = |history: &mut History| {
            let end = history.backlog.end_offset();
            history.replica(client).is_some_and(|replica| match replica.phase {
                ReplicaPhase::Online => replica.sent == end,
                phase => phase.is_connected(),
            })
        };
        self.grown.wait_while_for(&mut history, must_wait, timeout);
        let History { replicas, backlog, .. } = &mut *history;
        let replica =
            replicas.iter_mut().find(|it| it.client.id() == client).ok_or("it has left")?;
        let bytes = match replica.phase {
            ReplicaPhase::Dropped(why) => return Err(why),
            ReplicaPhase::Online => backlog.chunk_at(replica.sent).to_vec(),
            _ => Vec::new(),
        };
        replica.sent += bytes.len() as u64;
        history.trim();
        Ok(bytes)
    }

    /// Handles `REPLCONF ACK offset`. Clients that are not replicas are ignored.
    pub fn acknowledge(&self, client: ClientId, offset: u64) {
        let mut history = self.history.lock();
        let Some(replica) = history.replica(client) else { return };
        if replica.phase == ReplicaPhase::Loading {
            replica.phase = ReplicaPhase::Online;
            self.grown.notify_all();
        }
        if replica.phase == ReplicaPhase::Online {
            replica.acknowledged = Some((offset.min(replica.sent), clock::monotonic_now()));
        }
        self.timely.store(history.count_replicas_within_max_lag(), Ordering::Relaxed);
        history.has_news = true;
        self.acknowledged.notify_all();
    }

    pub fn remove(&self, client: ClientId) {
        let mut history = self.history.lock();
        history.replicas.retain(|replica| replica.client.id() != client);
        history.last_followed = clock::monotonic_now();
        history.trim();
        self.timely.store(history.count_replicas_within_max_lag(), Ordering::Relaxed);
    }
}
