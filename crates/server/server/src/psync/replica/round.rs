//! Follows all masters of a source, from their snapshots on.
//!
//! ```text
//!  round:  find the masters ─▶ a thread for each: snapshot, stream ─▶ the data differs ─▶ next round
//!                              this thread: failovers of the source, the expiry clock
//! ```
//!
//! The snapshots of all masters replace the data together. So a cluster with one master that
//! needs a new snapshot sends all of them again.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::session::staging::Staging;
use parking_lot::Mutex;

use super::discovery::{Discovery, Masters};
use super::follow::{Failure, Follower, PAUSE, is_disk_full};
use super::ledger::Ledger;
use super::{Following, Master, cluster_mark, expiry, room};
use crate::psync::primary::succession;
use crate::replacement;
use crate::server::Server;

/// Longest time between two rounds after the data was refused. It begins with [`PAUSE`] and doubles.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// Interval at which the expiry clock advances.
const TICK: Duration = Duration::from_millis(50);

pub(super) struct Round<'s> {
    pub server: &'s Arc<Server>,
    pub following: &'s Following,
    /// Number of masters.
    pub masters: usize,
    /// The replacement by the snapshots that are arriving.
    snapshots: Mutex<Option<Snapshots>>,
}

struct Snapshots {
    staging: Arc<Staging>,
    /// Number of masters whose snapshot is not staged yet.
    missing: usize,
}

/// Follows the source until the thread must end.
pub(super) fn run(server: &Arc<Server>, following: &Following) {
    let mut discovery = Discovery::new(&following.source);
    let mut pause = PAUSE;
    await_last_change(server, following);
    if server.replica.ledger.position().is_none()
        && let Some(position) = succession::last_position(server)
    {
        // The source may have been a replica of this server.
        server.replica.ledger.begin(&server.data, position);
        server.replica.ledger.store(&server.data);
    }
    expiry::await_present(&server.data, following);
    while !following.end.is_given() {
        let config = server.config.current();
        let masters = discovery.masters(&config);
        let outcome = masters.and_then(|masters| {
            let round =
                Round { server, following, masters: masters.len(), snapshots: Mutex::default() };
            round.follow(masters, &mut discovery)
        });
        let Err(mut error) = outcome else { return };
        if let Failure::NoRoom { needed } = error {
            // If the data is gone already, the next attempt would end in the same way.
            let was_empty = server.loading.is_withheld();
            match room::make(server, following, needed) {
                Ok(()) if was_empty => {}
                Ok(()) => continue,
                Err(refusal) => error = refusal,
            }
        }
        pause = match error {
            Failure::Differs(_) | Failure::NoRoom { .. } => (pause * 2).min(LONGEST_PAUSE),
            Failure::Broken(_) | Failure::Unable(_) | Failure::Outdated(_) => PAUSE,
        };
        let again_after = pause.as_secs();
        tracing::warn!(source = %following.source, %error, again_after, "lost the connection to the replication source");
        *following.failure.lock() = Some(error.to_string());
        following.end.pause(pause);
    }
}

/// Waits for what has begun before `REPLICAOF` or before a restart, and may still change the data.
fn await_last_change(server: &Server, following: &Following) {
    // A command that holds the queue may be about to start a job.
    server.data.propose_all();
    server.jobs.writers().await_end();
    let is_changing = || {
        server.cluster.is_none() && replacement::is_running(None, &server.loading)
            || server.primary.succession.is_searching()
    };
    while is_changing() && !following.end.pause(TICK) {}
}

impl Round<'_> {
    /// The ledger, if one position describes the data: not in a cluster, and not with several masters.
    pub fn ledger(&self) -> Option<&Ledger> {
        (self.server.cluster.is_none() && self.masters == 1).then_some(&*self.server.replica.ledger)
    }

    /// Returns when the thread must end.
    ///
    /// # Errors
    /// Why another round is needed.
    fn follow(&self, masters: Masters, discovery: &mut Discovery) -> Result<(), Failure> {
        let new = |(slots, address)| Arc::new(Master::new(address, slots));
        let masters: Vec<Arc<Master>> = masters.into_iter().map(new).collect();
        self.following.masters.lock().clone_from(&masters);
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            let started = masters.iter().enumerate().try_for_each(|(number, master)| {
                let builder = std::thread::Builder::new().name("aryavarth-master".to_owned());
                let follow = move || Follower::new(self, master, number).run();
                builder.spawn_scoped(scope, follow).map(|thread| threads.push(thread))
            });
            let has_failed = || threads.iter().any(|thread| thread.is_finished());
            let watched = started.map_err(Failure::from);
            let watched = watched.and_then(|()| self.watch(&masters, discovery, has_failed));
            self.following.end_masters();
            let ended = threads.into_iter().map(|it| it.join().expect("the thread does not panic"));
            ended.fold(watched, Result::and)
        })
    }

    /// Returns when a thread has failed, or all must end.
    fn watch(
        &self,
        masters: &[Arc<Master>],
        discovery: &mut Discovery,
        has_failed: impl Fn() -> bool,
    ) -> Result<(), Failure> {
        let mut asked = clock::monotonic();
        while !self.following.end.pause(TICK) && !has_failed() {
            expiry::advance(&self.server.data, self.following);
            if !discovery.has_failover || clock::monotonic().saturating_sub(asked) < PAUSE {
                continue;
            }
            // Without an answer, the known masters stay.
            let found = discovery.masters(&self.server.config.current());
            asked = clock::monotonic();
            let Ok(found) = found else { continue };
            if !found.keys().eq(masters.iter().map(|master| &master.slots)) {
                return Err(Failure::Outdated("slots of its cluster have moved"));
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

    /// Called when a snapshot begins to arrive. The first one begins the replacement.
    ///
    /// # Errors
    /// If the round ends first, or the cluster has no majority.
    pub fn begin_snapshot(
        &self,
        master: &Master,
        mut heartbeat: impl FnMut(),
    ) -> Result<Arc<Staging>, Failure> {
        let mut snapshots = self.snapshots.lock();
        if let Some(snapshots) = &*snapshots {
            return Ok(Arc::clone(&snapshots.staging));
        }
        let staging = replacement::new_staging();
        let keeps_waiting = || {
            heartbeat();
            !master.end.is_given()
        };
        replacement::begin(self.server, &staging, keeps_waiting)
            .map_err(|error| Failure::Broken(error.to_string()))?;
        *snapshots = Some(Snapshots { staging: Arc::clone(&staging), missing: self.masters });
        Ok(staging)
    }

    /// Called when a snapshot is staged. Returns when the snapshots of all masters have replaced the data.
    ///
    /// # Errors
    /// If the round ends first, or the replacement fails.
    pub fn end_snapshot(
        &self,
        master: &Master,
        mut heartbeat: impl FnMut(),
    ) -> Result<(), Failure> {
        let complete = self.snapshots.lock().as_mut().and_then(|snapshots| {
            snapshots.missing -= 1;
            (snapshots.missing == 0).then(|| Arc::clone(&snapshots.staging))
        });
        let Some(staging) = complete else {
            while self.snapshots.lock().is_some() {
                heartbeat();
                if master.end.pause(TICK) {
                    return Err(Failure::Outdated("a master of its cluster has sent no snapshot"));
                }
            }
            return Ok(());
        };
        // Clients may have written before the replacement began, if another node has ended the following.
        let cluster = self.server.cluster.as_deref();
        if cluster.is_some_and(|cluster| !cluster_mark::is_followed(cluster, self.following)) {
            return Err(Failure::Outdated("this node no longer follows it"));
        }
        replacement::commit(self.server, &staging, heartbeat).map_err(|error| {
            match self.ledger().is_some() && is_disk_full(&error.to_string()) {
                true => Failure::NoRoom {
                    needed: room::Needed { bytes: staging.total_bytes(), records: 0 },
                },
                false => Failure::Differs(format!("its snapshot is refused: {error}")),
            }
        })?;
        replacement::end_withholding(self.server);
        *self.snapshots.lock() = None;
        let keys = self.server.data.databases().key_count();
        tracing::info!(source = %self.following.source, keys, "snapshot loaded: streaming changes from the source");
        Ok(())
    }

    /// Whether a snapshot has begun, and has not replaced the data.
    pub fn is_loading(&self) -> bool {
        self.snapshots.lock().is_some()
    }
}
