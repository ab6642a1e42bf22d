//! Follows all masters of a source, from their snapshots on.
//!
//! ```text
//!  round:  find the masters ─▶ a thread for each: snapshot, stream ─▶ the data differs ─▶ next round
//!                              this thread: failovers of the source, the expiry clock
//! ```
//!
//! The old data is removed once the snapshots of all masters have arrived. So a cluster with one master that
//! needs a new snapshot sends all of them again.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::discovery::{Discovery, Masters};
use super::follow::{Failure, Follower, PAUSE, remove_all};
use super::mark::Standing;
use super::spool::{self, Spool};
use super::{Following, Master, cluster_mark, expiry};
use crate::clock;
use crate::server::Server;

/// Longest time between two rounds after the data was refused. It begins with [`PAUSE`] and doubles.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// Interval at which the expiry clock advances.
const TICK: Duration = Duration::from_millis(50);
/// Time for the other nodes of a cluster to learn that a snapshot begins, and for their last writes.
const NEWS_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Round<'s> {
    pub server: &'s Arc<Server>,
    pub following: &'s Following,
    /// Number of masters.
    pub masters: usize,
    pub spool: Spool,
    /// Number of snapshots that are in the spool.
    arrived: AtomicUsize,
    /// Number of snapshots that were not loaded yet. `None` before the first one begins.
    missing: Mutex<Option<usize>>,
}

/// Follows the source until the thread must end.
pub(super) fn run(server: &Arc<Server>, following: &Following) {
    let (mut discovery, mut pause) = (Discovery::new(&following.source), PAUSE);
    // Jobs that began before may still write.
    server.jobs.writers().await_end();
    while !following.end.is_given() {
        let config = server.config.current();
        let masters = spool::recover(server).and_then(|()| discovery.masters(&config));
        let outcome = masters.and_then(|masters| {
            let (spool, (arrived, missing)) = (Spool::new(&config.dir), Default::default());
            let round =
                Round { server, following, masters: masters.len(), spool, arrived, missing };
            round.follow(masters, &mut discovery)
        });
        let Err(error) = outcome else { return };
        pause = match error {
            Failure::Differs(_) => (pause * 2).min(LONGEST_PAUSE),
            Failure::Broken(_) | Failure::Outdated(_) => PAUSE,
        };
        let again_after = pause.as_secs();
        tracing::warn!(source = %following.source, %error, again_after, "source lost");
        *following.failure.lock() = Some(error.to_string());
        following.end.pause(pause);
    }
}

impl Round<'_> {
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
            expiry::advance(&self.server.store, self.following);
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
                    tracing::info!(old = %master.address(), new = %address, "failover of the source");
                    master.status.lock().address = address;
                    master.disconnect();
                }
            }
        }
        Ok(())
    }

    /// Called when a snapshot is in the spool. Waits for those of the other masters, and removes all data.
    ///
    /// # Errors
    /// If the round ends first, or the data cannot be removed.
    pub fn begin_snapshot(
        &self,
        master: &Master,
        mut heartbeat: impl FnMut(),
    ) -> Result<(), Failure> {
        self.arrived.fetch_add(1, Ordering::Relaxed);
        while self.arrived.load(Ordering::Relaxed) < self.masters {
            heartbeat();
            if master.end.pause(TICK) {
                return Err(Failure::Outdated("a master of its cluster has sent no snapshot"));
            }
        }
        let (server, mut missing) = (self.server, self.missing.lock());
        if missing.is_none() || self.masters == 1 {
            self.mark(Standing::Partial)?;
            if server.cluster.is_some() {
                std::thread::sleep(NEWS_DELAY);
            }
            server.loading.begin(0);
            server.feed.restart("this server loads a snapshot");
            remove_all(server, &master.end, self.following.term)?;
            *missing = Some(self.masters);
        }
        Ok(())
    }

    /// Called when a snapshot was applied. After the last one, clients can read.
    ///
    /// # Errors
    /// If that cannot be made durable.
    pub fn end_snapshot(&self, master: &Master) -> Result<(), Failure> {
        let (server, mut missing) = (self.server, self.missing.lock());
        *missing = missing.map(|missing| missing.saturating_sub(1));
        if *missing != Some(0) {
            return Ok(());
        }
        server.store.sync().map_err(|error| Failure::Broken(error.to_string()))?;
        self.mark(Standing::Whole)?;
        self.spool.finish()?;
        let (keys, seconds) = (server.databases.key_count(), server.loading.seconds());
        tracing::info!(source = %self.following.source, keys, seconds, "snapshot loaded: following");
        match server.cluster {
            // The supervisor ends it, as on all nodes.
            Some(_) => while server.loading.is_active() && !master.end.pause(TICK / 10) {},
            None => server.loading.end(),
        }
        Ok(())
    }

    fn mark(&self, standing: Standing) -> Result<(), Failure> {
        match (&self.server.cluster, standing) {
            (Some(cluster), _) => cluster_mark::set_standing(cluster, self.following, standing)
                .map_err(|error| Failure::Broken(error.to_string())),
            (None, Standing::Partial) => Ok(self.spool.commit()?),
            (None, Standing::Whole) => Ok(()),
        }
    }
}
