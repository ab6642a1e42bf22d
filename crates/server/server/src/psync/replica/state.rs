//! The state of this server as a replica of a Redis. `crate::psync::replica` has the threads that follow it.

use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth::{Term, UnixMillis};
use aryavarth_base::clock;
pub(crate) use aryavarth_settings::Source;
use parking_lot::{Condvar, Mutex};

use super::ledger::Ledger;

/// The state of the connection to a master, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkState {
    /// There is none.
    Broken,
    Connecting,
    /// The snapshot is being loaded.
    Loading,
    Connected,
}

/// Asks a thread to end.
#[derive(Default)]
pub(crate) struct EndSignal {
    is_given: Mutex<bool>,
    given: Condvar,
}

impl EndSignal {
    pub fn give(&self) {
        *self.is_given.lock() = true;
        self.given.notify_all();
    }

    pub fn is_given(&self) -> bool {
        *self.is_given.lock()
    }

    /// Waits, unless the thread must end. Returns whether it must.
    pub fn pause(&self, span: Duration) -> bool {
        let mut is_given = self.is_given.lock();
        self.given.wait_while_for(&mut is_given, |is_given| !*is_given, span);
        *is_given
    }
}

/// What the threads that follow a source share with others.
pub(crate) struct Following {
    pub source: Source,
    /// One for a single Redis or a Sentinel, and several for a cluster. Empty until the source has answered.
    pub masters: Mutex<Vec<Arc<Master>>>,
    /// Why the last attempt has ended; `None` once a new one works.
    pub failure: Mutex<Option<String>>,
    pub end: EndSignal,
    /// In a cluster: the term in which this node leads shard 1. It must write nothing in another one.
    pub term: Option<Term>,
    /// When it began, by the monotonic clock.
    began: Duration,
}

/// A master whose stream this server applies.
pub(crate) struct Master {
    /// Its slots, as `CLUSTER NODES` shows them. Empty unless it is a node of a cluster.
    pub slots: String,
    pub status: Mutex<Status>,
    pub end: EndSignal,
}

#[derive(Debug)]
pub(crate) struct Status {
    /// Changes after a failover.
    pub address: Source,
    pub link: LinkState,
    /// When the link came up or went down, by the monotonic clock.
    pub since: Duration,
    /// When the master sent something last, by the monotonic clock.
    pub last_read: Duration,
    /// Number of bytes of its stream that were applied here.
    pub offset: Option<u64>,
    /// The replication id of the master, to which `offset` refers.
    pub history: Option<String>,
    /// The expiry clock may advance to this time. No command on its way extends an earlier deadline.
    pub caught_up_to: UnixMillis,
    /// Shut down to end a read that waits.
    pub socket: Option<TcpStream>,
}

impl Following {
    pub fn new(source: Source, term: Option<Term>) -> Following {
        let (masters, failure, end) = Default::default();
        Following { source, masters, failure, end, term, began: clock::monotonic() }
    }

    /// Ends the threads of all masters.
    pub fn end_masters(&self) {
        for master in self.masters.lock().iter() {
            master.end.give();
            master.disconnect();
        }
    }

    /// Closes the links that are up, and returns their number. Their threads connect again.
    pub fn disconnect_masters(&self) -> usize {
        let mut linked = self.masters.lock().clone();
        linked.retain(|master| master.status.lock().link == LinkState::Connected);
        linked.iter().for_each(|master| master.disconnect());
        linked.len()
    }

    /// The address of the first master, or else that of the source. Sentinels reconfigure a replica that names
    /// another master than theirs.
    pub fn master_address(&self) -> Source {
        self.masters.lock().first().map_or_else(|| self.source.clone(), |master| master.address())
    }

    /// The least of a value of all masters.
    pub fn least<T: Ord>(&self, value: impl Fn(&Status) -> T) -> Option<T> {
        self.masters.lock().iter().map(|master| value(&master.status.lock())).min()
    }

    /// The state of the worst link.
    pub fn link(&self) -> LinkState {
        self.least(|status| status.link).unwrap_or(LinkState::Broken)
    }

    /// Time since the worst link came up or went down. Sentinels promote no replica that was cut off for long.
    pub fn link_age(&self) -> Duration {
        let worst = self.least(|status| (status.link, status.since));
        clock::monotonic().saturating_sub(worst.map_or(self.began, |(_, since)| since))
    }

    /// The longest time since a master sent something.
    pub fn silence(&self) -> Duration {
        clock::monotonic().saturating_sub(self.least(|it| it.last_read).unwrap_or(self.began))
    }

    /// Number of bytes of all streams that were applied here.
    pub fn offset(&self) -> Option<u64> {
        let masters = self.masters.lock();
        let mut offsets = masters.iter().map(|master| master.status.lock().offset);
        let sum = offsets.try_fold(0_u64, |sum, offset| Some(sum.saturating_add(offset?)));
        sum.filter(|_| !masters.is_empty())
    }
}

impl Master {
    pub fn new(address: Source, slots: String) -> Master {
        let now = clock::monotonic();
        let status = Status {
            address,
            link: LinkState::Broken,
            since: now,
            last_read: now,
            offset: None,
            history: None,
            caught_up_to: UnixMillis(0),
            socket: None,
        };
        Master { slots, status: Mutex::new(status), end: EndSignal::default() }
    }

    pub fn address(&self) -> Source {
        self.status.lock().address.clone()
    }

    pub fn set_link(&self, link: LinkState) {
        let mut status = self.status.lock();
        if (status.link == LinkState::Connected) != (link == LinkState::Connected) {
            status.since = clock::monotonic();
        }
        status.link = link;
    }

    /// Ends the connection. Its thread applies what has arrived.
    pub fn disconnect(&self) {
        if let Some(socket) = self.status.lock().socket.take() {
            // It may be closed already.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

#[derive(Default)]
pub(crate) struct Replica {
    pub refuses_writes: AtomicBool,
    pub has_seen_sentinel: AtomicBool,
    /// Has no position in a cluster, or if the source has several masters.
    pub ledger: Arc<Ledger>,
    /// In a cluster, only set on the node that follows the source.
    pub following: Mutex<Option<Arc<Following>>>,
    /// Locked while the source changes, which may take seconds.
    pub thread: Mutex<Option<JoinHandle<()>>>,
}

impl Replica {
    /// Whether clients can only read.
    #[inline]
    pub fn refuses_writes(&self) -> bool {
        self.refuses_writes.load(Ordering::Relaxed)
    }

    /// What the server follows.
    pub fn following(&self) -> Option<Arc<Following>> {
        self.following.lock().clone()
    }

    /// Number of bytes of the source's streams that the data has, also before the first connection.
    /// Sentinels promote the replica with the most.
    pub fn offset(&self, following: &Following) -> Option<u64> {
        following.offset().or_else(|| Some(self.ledger.position()?.offset))
    }

    /// Ends the thread. The next start of the server goes on.
    pub fn stop(&self) {
        self.stop_locked(&mut self.thread.lock());
    }

    /// As [`stop`](Replica::stop), for the holder of the lock.
    pub fn stop_locked(&self, thread: &mut Option<JoinHandle<()>>) {
        if let Some(following) = self.following() {
            following.end.give();
            following.end_masters();
        }
        if let Some(thread) = thread.take() {
            thread.join().expect("the thread does not panic");
        }
    }
}
