//! The leader lease, a period during which no other node can become leader, so that the leader can
//! serve reads locally.
//!
//! The lease starts at the send time of the most recent request that a majority has acknowledged.
//! It is stored outside the group's lock, because every command checks it before and after running.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aryavarth_raft::Time;
use parking_lot::RwLock;

use crate::entry_log::Term;
use crate::runtime::BootInstant;
use crate::signal::Signal;

/// A period during which no other node can become leader. Check that it is valid both before and
/// after a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The term in which this node is the leader.
    pub term: Term,
    pub until: BootInstant,
}

impl Lease {
    /// Returns whether the lease has not yet expired.
    pub fn is_valid(&self) -> bool {
        BootInstant::now() < self.until
    }
}

/// A group's most recent lease, which may have expired.
#[derive(Debug)]
pub(crate) struct SharedLease {
    newest: RwLock<Option<(Term, Time)>>,
    /// The lease duration. A sole voter always has this much lease time remaining.
    length: Duration,
    signal: OnceLock<Arc<Signal>>,
}

impl SharedLease {
    pub fn new(duration: Duration) -> SharedLease {
        SharedLease { newest: RwLock::default(), length: duration, signal: OnceLock::new() }
    }

    pub fn set_signal(&self, signal: Arc<Signal>) {
        let _ = self.signal.set(signal);
    }

    pub fn set(&self, lease: Option<(Term, Time)>) {
        if *self.newest.read() != lease {
            let old = std::mem::replace(&mut *self.newest.write(), lease);
            if let Some(signal) = self.signal.get()
                && lease.is_some()
                && old.is_none_or(|(_, until)| BootInstant::from(until) <= BootInstant::now())
            {
                signal.notify_change();
            }
        }
    }

    /// Returns the lease if it is currently valid.
    pub fn get(&self) -> Option<Lease> {
        // Read the clock while holding the lock. This ensures that if the lease appears expired
        // here, it also appears expired to the next call of `set`.
        let newest = self.newest.read();
        let (term, until) = (*newest)?;
        let now = BootInstant::now();
        let until = BootInstant::from(until).min(now + self.length);
        (now < until).then_some(Lease { term, until })
    }
}
