//! Follows all masters of a source, from their snapshots on.
//!
//! ```text
//!  round:  find the masters ─▶ a thread for each: snapshot, stream ─▶ the data differs ─▶ next round
//!                              this thread: failovers of the source, the expiry clock
//! ```
//!
//! The first snapshot of a round removes all data, and the last one lets clients read. So a cluster with one
//! master that needs a new snapshot sends all of them again.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::discovery::{Discovery, Masters};
use super::follow::{Failure, Follower, PAUSE, remove_all};
use super::mark::{Mark, Standing};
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
    /// Number of snapshots that were not loaded yet. `None` before the first one begins.
    missing: Mutex<Option<usize>>,
}

/// Follows the source until the thread must end.
pub(super) fn run(server: &Arc<Server>, following: &Following) {
    let (mut discovery, mut pause) = (Discovery::new(&following.source), PAUSE);
    // Jobs that began before may still write.
    server.jobs.writers().await_end();
    while !following.end.is_given() {
        let outcome = discovery.masters(&server.config.current()).and_then(|masters| {
            let (count, missing) = (masters.len(), Mutex::default());
            Round { server, following, masters: count, missing }.follow(masters, &mut discovery)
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

    /// Called when a snapshot arrives. The first one removes all data. `bytes` is its length, if that is known.
    ///
    /// # Errors
    /// If the data cannot be removed.
    pub fn begin_snapshot(&self, master: &Master, bytes: u64) -> Result<(), Failure> {
        let (server, mut missing) = (self.server, self.missing.lock());
        if missing.is_none() || self.masters == 1 {
            self.mark(Standing::Partial)?;
            if server.cluster.is_some() && master.end.pause(NEWS_DELAY) {
                return Err(Failure::Outdated("this node no longer follows the source"));
            }
            server.loading.begin(0);
            server.feed.restart("this server loads a snapshot");
            remove_all(server, &master.end, self.following.term)?;
            *missing = Some(self.masters);
        }
        server.loading.add_total(bytes);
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
        let source = &self.following.source;
        match &self.server.cluster {
            Some(cluster) => cluster_mark::set_standing(cluster, self.following, standing)
                .map_err(|error| Failure::Broken(error.to_string())),
            None => {
                let directory = self.server.config.current().dir.clone();
                Ok(Mark { source: source.clone(), standing }.write(&directory)?)
            }
        }
    }
}
