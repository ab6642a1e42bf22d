//! The shared state of this server as a replica of Redis. The replication threads are in
//! `crate::psync::replica`.

use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth::{Term, UnixMillis};
use aryavarth_base::clock;
pub(crate) use aryavarth_settings::ReplicaOfAddress;
use parking_lot::{Condvar, Mutex};

use super::stored_offset::OffsetTracker;

/// The state of the connection to a master, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkState {
    /// There is no connection to the master.
    Broken,
    Connecting,
    /// The snapshot is being loaded.
    Loading,
    Connected,
}

/// A signal that asks a thread to stop.
#[derive(Default)]
pub(crate) struct StopSignal {
    is_given: Mutex<bool>,
    given: Condvar,
}

impl StopSignal {
    pub fn request_stop(&self) {
        *self.is_given.lock() = true;
        self.given.notify_all();
    }

    pub fn is_stop_requested(&self) -> bool {
        *self.is_given.lock()
    }

    /// Sleeps for `timeout` or until the signal is raised. Returns whether the thread must stop.
    pub fn wait_timeout(&self, timeout: Duration) -> bool {
        let mut is_given = self.is_given.lock();
        self.given.wait_while_for(&mut is_given, |is_given| !*is_given, timeout);
        *is_given
    }
}

/// The state of replication from one source, shared between the replication threads and the rest of
/// the server.
pub(crate) struct SourceState {
    pub source: ReplicaOfAddress,
    /// The masters being replicated: one for a standalone Redis or a Sentinel, and several for a
    /// cluster. Empty until the source has responded.
    pub masters: Mutex<Vec<Arc<Master>>>,
    /// Why the last replication attempt failed, or `None` once a new attempt has connected.
    pub failure: Mutex<Option<String>>,
    pub end: StopSignal,
    /// In a cluster, the term in which this node leads shard 1. The node must not apply replicated
    /// writes in any other term.
    pub term: Option<Term>,
    /// When replication from this source began, on the monotonic clock.
    began: Duration,
}

/// A master whose stream this server applies.
pub(crate) struct Master {
    /// The master's slot ranges in `CLUSTER NODES` format, or an empty string if it is not a
    /// cluster node.
    pub slots: String,
    pub status: Mutex<MasterStatus>,
    pub end: StopSignal,
}

#[derive(Debug)]
pub(crate) struct MasterStatus {
    /// The master's current address, which changes after a failover.
    pub address: ReplicaOfAddress,
    pub link: LinkState,
    /// When the link came up or went down, by the monotonic clock.
    pub since: Duration,
    /// When data last arrived from the master, on the monotonic clock.
    pub last_read: Duration,
    /// The offset up to which the master's stream has been applied here.
    pub offset: Option<u64>,
    /// The replication id of the master, to which `offset` refers.
    pub history: Option<String>,
    /// The time up to which keys may safely expire on this replica. If a key's deadline is before
    /// this time, no command that is still in transit from the master can extend it.
    pub caught_up_to: UnixMillis,
    /// A handle to the socket, which other threads shut down to interrupt a blocked read.
    pub socket: Option<TcpStream>,
}

impl SourceState {
    pub fn new(source: ReplicaOfAddress, term: Option<Term>) -> SourceState {
        let (masters, failure, end) = Default::default();
        SourceState { source, masters, failure, end, term, began: clock::monotonic_now() }
    }

    /// Tells the threads of all masters to stop, and closes their connections.
    pub fn stop_master_threads(&self) {
        for master in self.masters.lock().iter() {
            master.end.request_stop();
            master.disconnect();
        }
    }

    /// Closes all established links and returns how many there were. Their threads then reconnect.
    pub fn disconnect_masters(&self) -> usize {
        let mut linked = self.masters.lock().clone();
        linked.retain(|master| master.status.lock().link == LinkState::Connected);
        linked.iter().for_each(|master| master.disconnect());
        linked.len()
    }

    /// Returns the address of the first master, or the address of the replication source if no
    /// master is known. It is important to report the actual master, because Sentinels reconfigure
    /// any replica that reports a different one.
    pub fn master_address(&self) -> ReplicaOfAddress {
        self.masters.lock().first().map_or_else(|| self.source.clone(), |master| master.address())
    }

    /// Returns the minimum of `value` over all masters.
    pub fn min_over_masters<T: Ord>(&self, value: impl Fn(&MasterStatus) -> T) -> Option<T> {
        self.masters.lock().iter().map(|master| value(&master.status.lock())).min()
    }

    /// Returns the state of the least healthy link.
    pub fn worst_link_state(&self) -> LinkState {
        self.min_over_masters(|status| status.link).unwrap_or(LinkState::Broken)
    }

    /// Returns the time since the least healthy link came up or went down. Sentinels do not promote
    /// a replica that has been disconnected for too long.
    pub fn link_age(&self) -> Duration {
        let worst = self.min_over_masters(|status| (status.link, status.since));
        clock::monotonic_now().saturating_sub(worst.map_or(self.began, |(_, since)| since))
    }

    /// Returns the longest time for which any master has been silent.
    pub fn longest_idle_time(&self) -> Duration {
        clock::monotonic_now()
            .saturating_sub(self.min_over_masters(|it| it.last_read).unwrap_or(self.began))
    }

    /// Returns the sum of the applied offsets of all masters, or `None` if any is unknown.
    pub fn offset(&self) -> Option<u64> {
        let masters = self.masters.lock();
        let mut offsets = masters.iter().map(|master| master.status.lock().offset);
        let sum = offsets.try_fold(0_u64, |sum, offset| Some(sum.saturating_add(offset?)));
        sum.filter(|_| !masters.is_empty())
    }
}

impl Master {
    pub fn new(address: ReplicaOfAddress, slots: String) -> Master {
        let now = clock::monotonic_now();
        let status = MasterStatus {
            address,
            link: LinkState::Broken,
            since: now,
            last_read: now,
            offset: None,
            history: None,
            caught_up_to: UnixMillis(0),
            socket: None,
        };
        Master { slots, status: Mutex::new(status), end: StopSignal::default() }
    }

    pub fn address(&self) -> ReplicaOfAddress {
        self.status.lock().address.clone()
    }

    pub fn set_link_state(&self, link: LinkState) {
        let mut status = self.status.lock();
        if (status.link == LinkState::Connected) != (link == LinkState::Connected) {
            status.since = clock::monotonic_now();
        }
        status.link = link;
    }

    /// Closes the connection to the master. Its thread still applies the commands that have already
    /// arrived.
    pub fn disconnect(&self) {
        if let Some(socket) = self.status.lock().socket.take() {
            // The socket may already be closed.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

#[derive(Default)]
pub(crate) struct Replica {
    pub refuses_writes: AtomicBool,
    pub has_seen_sentinel: AtomicBool,
    /// Tracks the persisted replication offset. It holds no position in a cluster, or if the source
    /// has several masters.
    pub offset_tracker: Arc<OffsetTracker>,
    /// The state of the current replication source. In a cluster, this is set only on the node that
    /// replicates from it.
    pub following: Mutex<Option<Arc<SourceState>>>,
    /// The replication thread. The lock is held while the source is being changed, which may take
    /// seconds.
    pub thread: Mutex<Option<JoinHandle<()>>>,
}

impl Replica {
    /// Returns whether clients are restricted to reads.
    #[inline]
    pub fn is_read_only(&self) -> bool {
        self.refuses_writes.load(Ordering::Relaxed)
    }

    /// Returns the state of the current replication source, if there is one.
    pub fn source_state(&self) -> Option<Arc<SourceState>> {
        self.following.lock().clone()
    }

    /// Returns the current replication offset, or the persisted offset if the replica has not
    /// connected yet. The fallback matters because Sentinels promote the replica with the highest
    /// offset.
    pub fn offset(&self, source: &SourceState) -> Option<u64> {
        source.offset().or_else(|| Some(self.offset_tracker.position()?.offset))
    }

    /// Stops the replication thread. Replication resumes the next time the server starts.
    pub fn stop(&self) {
        self.stop_locked(&mut self.thread.lock());
    }

    /// Like [`stop`](Replica::stop), for a caller that already holds the thread lock.
    pub fn stop_locked(&self, thread: &mut Option<JoinHandle<()>>) {
        if let Some(following) = self.source_state() {
            following.end.request_stop();
            following.stop_master_threads();
        }
        if let Some(thread) = thread.take() {
            thread.join().expect("the thread does not panic");
        }
    }
}
