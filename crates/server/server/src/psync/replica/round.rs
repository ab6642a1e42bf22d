//! Coordinates replication from all masters of a source. A round is one attempt, which lasts from
//! discovering the masters until replication must start over.
//!
//! ```text
//!  one thread per master   loads the snapshot, then applies the replication stream
//!  coordinating thread     discovers the masters, follows failovers, advances the expiry clock,
//!                          and starts a new round if the data has diverged
//! ```
//!
//! The snapshots of all masters replace the dataset together. If one master of a cluster needs to
//! send a new snapshot, all of them must therefore send one.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::session::staging::StagedDataset;
use parking_lot::Mutex;

use super::discovery::{MasterDiscovery, Masters};
use super::follow::{MasterReplicator, RECONNECT_DELAY, ReplicationFailure};
use super::stored_offset::OffsetTracker;
use super::{Master, SourceState, cluster_mark, expiry, room};
use crate::psync::primary::role_change;
use crate::replacement::{self, ReplacementCommitError};
use crate::server::Server;

/// Maximum backoff between replication attempts after the source's data was rejected. The delay
/// starts at [`RECONNECT_DELAY`] and doubles each time.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// Interval at which the expiry clock advances.
const TICK: Duration = Duration::from_millis(50);

pub(super) struct ReplicationAttempt<'s> {
    pub server: &'s Arc<Server>,
    pub following: &'s SourceState,
    /// Number of masters.
    pub masters: usize,
    /// The dataset replacement into which the incoming snapshots are being loaded, if any.
    snapshots: Mutex<Option<Snapshots>>,
}

struct Snapshots {
    staging: Arc<StagedDataset>,
    /// Number of masters whose snapshot is not staged yet.
    missing: usize,
}

/// Replicates from the source, retrying after failures, until the thread is told to stop.
pub(super) fn run_replication_loop(server: &Arc<Server>, following: &SourceState) {
    let mut discovery = MasterDiscovery::new(&following.source);
    let mut pause = RECONNECT_DELAY;
    await_last_change(server, following);
    if server.replica.offset_tracker.position().is_none()
        && let Some(position) = role_change::freeze_final_position(server)
    {
        // Try to resume from this server's own position, because the new source may have been one
        // of its replicas.
        server.replica.offset_tracker.start_tracking(&server.data, position);
        server.replica.offset_tracker.persist_position(&server.data);
    }
    expiry::wait_for_wall_clock_catch_up(&server.data, following);
    while !following.end.is_stop_requested() {
        let config = server.config.snapshot();
        let masters = discovery.query_masters(&config);
        let outcome = masters.and_then(|masters| {
            let round = ReplicationAttempt {
                server,
                following,
                masters: masters.len(),
                snapshots: Mutex::default(),
            };
            round.follow(masters, &mut discovery)
        });
        let Err(mut error) = outcome else { return };
        if let ReplicationFailure::NoRoom { needed } = error {
            // Delete the existing data to make room, and then retry immediately. If the data had
            // already been deleted, wait before retrying, because an immediate retry would fail in
            // the same way.
            let was_empty = server.loading.is_serving_suspended();
            match room::clear_data_to_fit_snapshot(server, following, needed) {
                Ok(()) if was_empty => {}
                Ok(()) => continue,
                Err(refusal) => error = refusal,
            }
        }
        pause = match error {
            ReplicationFailure::Differs(_) | ReplicationFailure::NoRoom { .. } => {
                (pause * 2).min(LONGEST_PAUSE)
            }
            ReplicationFailure::Broken(_)
            | ReplicationFailure::Unable(_)
            | ReplicationFailure::Outdated(_) => RECONNECT_DELAY,
        };
        let again_after = pause.as_secs();
        tracing::warn!(source = %following.source, %error, again_after, "lost the connection to the replication source");
        *following.failure.lock() = Some(error.to_string());
        following.end.wait_timeout(pause);
    }
}

/// Waits for all operations that may still change the data and that began before the `REPLICAOF`
/// command or the restart.
fn await_last_change(server: &Server, following: &SourceState) {
    // Flush the write queues before listing the pending write jobs, because a command that holds a
    // queue's lock may be about to start such a job.
    server.data.propose_all_open_batches();
    server.jobs.pending_write_jobs().wait_until_finished();
    let is_changing = || {
        server.cluster.is_none() && replacement::is_replacement_running(None, &server.loading)
            || server.primary.role_change.is_scanning_for_expired_keys()
    };
    while is_changing() && !following.end.wait_timeout(TICK) {}
}

impl ReplicationAttempt<'_> {
    /// Returns the offset tracker if the state of the whole dataset corresponds to a single
    /// replication position. That is the case only for a standalone server that replicates from one
    /// master.
    pub fn offset_tracker(&self) -> Option<&OffsetTracker> {
        (self.server.cluster.is_none() && self.masters == 1)
            .then_some(&*self.server.replica.offset_tracker)
    }

    /// Replicates from each master on its own thread until told to stop.
    ///
    /// # Errors
    /// Returns the reason if replication must start over.
    fn follow(
        &self,
        masters: Masters,
        discovery: &mut MasterDiscovery,
    ) -> Result<(), ReplicationFailure> {
        let new = |(slots, address)| Arc::new(Master::new(address, slots));
        let masters: Vec<Arc<Master>> = masters.into_iter().map(new).collect();
        self.following.masters.lock().clone_from(&masters);
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            let started = masters.iter().enumerate().try_for_each(|(number, master)| {
                let builder = std::thread::Builder::new().name("aryavarth-master".to_owned());
                let follow = move || MasterReplicator::new(self, master, number).run();
                builder.spawn_scoped(scope, follow).map(|thread| threads.push(thread))
            });
            let has_failed = || threads.iter().any(|thread| thread.is_finished());
            let watched = started.map_err(ReplicationFailure::from);
            let watched = watched.and_then(|()| self.watch(&masters, discovery, has_failed));
            self.following.stop_master_threads();
            let ended = threads.into_iter().map(|it| it.join().expect("the thread does not panic"));
            ended.fold(watched, Result::and)
        })
    }

    /// Advances the expiry clock and follows failovers of the source, until a master's thread fails
    /// or replication is stopped.
    fn watch(
        &self,
        masters: &[Arc<Master>],
        discovery: &mut MasterDiscovery,
        has_failed: impl Fn() -> bool,
    ) -> Result<(), ReplicationFailure> {
        let mut asked = clock::monotonic_now();
        while !self.following.end.wait_timeout(TICK) && !has_failed() {
            expiry::advance_expiry_clock(&self.server.data, self.following);
            if !discovery.has_failover
                || clock::monotonic_now().saturating_sub(asked) < RECONNECT_DELAY
            {
                continue;
            }
            // If discovery fails, keep using the known masters.
            let found = discovery.query_masters(&self.server.config.snapshot());
            asked = clock::monotonic_now();
            let Ok(found) = found else { continue };
            if !found.keys().eq(masters.iter().map(|master| &master.slots)) {
                return Err(ReplicationFailure::Outdated("slots of its cluster have moved"));
            }
            for (master, address) in masters.iter().zip(found.into_values()) {
                if master.address() != address {
                    tracing::info!(old = %master.address(), new = %address, "the replication source failed over");
                    master.status.lock().address = address;
                    master.disconnect();
                }
            }
        }
        Ok(())
    }

    /// Returns the staging area for an incoming snapshot. The first snapshot starts the dataset
    /// replacement.
    ///
    /// # Errors
    /// Fails if the round ends first, or if the cluster has no quorum.
    pub fn begin_snapshot(
        &self,
        master: &Master,
        mut heartbeat: impl FnMut(),
    ) -> Result<Arc<StagedDataset>, ReplicationFailure> {
        let mut snapshots = self.snapshots.lock();
        if let Some(snapshots) = &*snapshots {
            return Ok(Arc::clone(&snapshots.staging));
        }
        let staging = replacement::new_staged_dataset();
        let keeps_waiting = || {
            heartbeat();
            !master.end.is_stop_requested()
        };
        replacement::begin(self.server, &staging, keeps_waiting)
            .map_err(|error| ReplicationFailure::Broken(error.to_string()))?;
        *snapshots = Some(Snapshots { staging: Arc::clone(&staging), missing: self.masters });
        Ok(staging)
    }

    /// Reports that a master's snapshot has been staged, and blocks until the snapshots of all
    /// masters have replaced the dataset.
    ///
    /// # Errors
    /// Fails if the round ends first, or if the replacement fails.
    pub fn end_snapshot(
        &self,
        master: &Master,
        mut heartbeat: impl FnMut(),
    ) -> Result<(), ReplicationFailure> {
        let complete = self.snapshots.lock().as_mut().and_then(|snapshots| {
            snapshots.missing -= 1;
            (snapshots.missing == 0).then(|| Arc::clone(&snapshots.staging))
        });
        let Some(staging) = complete else {
            while self.snapshots.lock().is_some() {
                heartbeat();
                if master.end.wait_timeout(TICK) {
                    return Err(ReplicationFailure::Outdated(
                        "a master of its cluster has sent no snapshot",
                    ));
                }
            }
            return Ok(());
        };
        // Do not commit the dataset replacement if another node has stopped replication. Clients
        // may then have written data before the replacement began, and committing would discard it.
        let cluster = self.server.cluster.as_deref();
        if cluster
            .is_some_and(|cluster| !cluster_mark::is_replicating_from(cluster, self.following))
        {
            return Err(ReplicationFailure::Outdated("this node no longer follows it"));
        }
        replacement::commit(self.server, &staging, heartbeat).map_err(|error| match error {
            ReplacementCommitError::NoRoom { .. } if self.offset_tracker().is_some() => {
                ReplicationFailure::NoRoom {
                    needed: room::SpaceEstimate {
                        bytes: staging.total_bytes(),
                        records: 0,
                        room: 0,
                    },
                }
            }
            _ => ReplicationFailure::Differs(format!("its snapshot is refused: {error}")),
        })?;
        replacement::resume_serving_dataset(self.server);
        *self.snapshots.lock() = None;
        let keys = self.server.data.databases().key_count();
        tracing::info!(source = %self.following.source, keys, "snapshot loaded: streaming changes from the source");
        Ok(())
    }

    /// Returns whether a snapshot has started to arrive but has not yet replaced the dataset.
    pub fn is_loading(&self) -> bool {
        self.snapshots.lock().is_some()
    }
}
