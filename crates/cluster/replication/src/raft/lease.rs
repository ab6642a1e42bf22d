//! The leader lease: a span of time in which no other node can become leader, so the leader may
//! answer reads alone.
//!
//! It begins with the newest request that a majority has answered. Each command checks the lease
//! before and after it runs, so it is kept outside of the group's lock.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aryavarth_raft::Time;
use parking_lot::RwLock;

use crate::entry_log::Term;
use crate::runtime::Moment;
use crate::signal::Signal;

/// A span of time in which no other node can become leader. Check it before and after a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The term in which this node leads.
    pub term: Term,
    pub until: Moment,
}

impl Lease {
    /// Whether it has not expired.
    pub fn is_valid(&self) -> bool {
        Moment::now() < self.until
    }
}

/// The newest lease of a group. It may have expired.
#[derive(Debug)]
pub(crate) struct SharedLease {
    newest: RwLock<Option<(Term, Time)>>,
    /// The length of a lease. The only voter has a new one at any time.
    length: Duration,
    signal: OnceLock<Arc<Signal>>,
}

impl SharedLease {
    pub fn new(length: Duration) -> SharedLease {
        SharedLease { newest: RwLock::default(), length, signal: OnceLock::new() }
    }

    pub fn announce_to(&self, signal: Arc<Signal>) {
        let _ = self.signal.set(signal);
    }

    pub fn set(&self, lease: Option<(Term, Time)>) {
        if *self.newest.read() != lease {
            let old = std::mem::replace(&mut *self.newest.write(), lease);
            if let Some(signal) = self.signal.get()
                && lease.is_some()
                && old.is_none_or(|(_, until)| Moment::from(until) <= Moment::now())
            {
                signal.announce();
            }
        }
    }

    /// The lease, if it is valid now.
    pub fn get(&self) -> Option<Lease> {
        // Locked while the clock is read: if the lease has expired here, it has for `set` too.
        let newest = self.newest.read();
        let (term, until) = (*newest)?;
        let now = Moment::now();
        let until = Moment::from(until).min(now + self.length);
        (now < until).then_some(Lease { term, until })
    }
}
