//! Election timeout, heartbeat interval, lease, and the timeouts of connections.
//!
//! ```text
//!  leader fails         lease expires         election timeout              new leader
//!     ├─── up to `election_max` ──┤├── `election_min..max` ──┤├─ votes, one sync each ─┤
//! ```

use std::time::Duration;

use aryavarth_raft::Timeouts;

use crate::error::{Error, Result};

/// A time that depends on other nodes, at the default `cluster-timeout`. [`Timing::of`] scales it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeout(Duration);

impl Timeout {
    pub const NEVER: Timeout = Timeout(Duration::MAX);

    pub const fn from_millis(millis: u64) -> Timeout {
        Timeout(Duration::from_millis(millis))
    }

    pub const fn from_secs(seconds: u64) -> Timeout {
        Timeout(Duration::from_secs(seconds))
    }
}

/// Times in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The setting `cluster-timeout`: how long one second of a [`Timeout`] lasts.
    pub unit: u32,
    /// Interval between the heartbeats of a leader.
    pub heartbeat: u64,
    /// Minimum election timeout: how long a follower waits for its leader before it campaigns. More
    /// than two heartbeats.
    pub election_min: u64,
    /// Maximum election timeout. Also the length of the leader lease.
    pub election_max: u64,
    /// If set, followers do not wait for the election timeout after the lease: they campaign in a
    /// fixed order, this far apart.
    pub turn: Option<u64>,
    /// How long a peer may be silent while requests wait, before its connection is replaced. Also
    /// how long a write to the log may take, before a leader resigns.
    pub append: u64,
    /// Maximum time without progress while a snapshot is sent.
    pub snapshot_idle: u64,
    /// Timeout for the TCP connection to a peer.
    pub connect: u64,
}

impl Default for Timing {
    /// For disks that sync in some milliseconds. A failed leader is replaced within 2 seconds.
    fn default() -> Timing {
        Timing::scaled_to(Duration::from_secs(1))
    }
}

impl Timing {
    /// The times for this `cluster-timeout`. They permit round trips of half its length.
    pub fn scaled_to(cluster_timeout: Duration) -> Timing {
        let unit = u32::try_from(cluster_timeout.as_millis()).unwrap_or(u32::MAX);
        let scaled = |millis: u64| millis * u64::from(unit) / 1_000;
        Timing {
            unit,
            heartbeat: scaled(170),
            election_min: scaled(500),
            election_max: scaled(800),
            turn: None,
            append: scaled(5_000),
            snapshot_idle: scaled(30_000),
            connect: scaled(1_000),
        }
    }

    /// The length of a timeout on this node.
    pub fn of(self, Timeout(span): Timeout) -> Duration {
        span.checked_mul(self.unit).map_or(Duration::MAX, |scaled| scaled / 1_000)
    }

    /// Timeout for the first answer on a new connection, which takes four round trips: TCP, TLS, the
    /// proof of the secret, and the request.
    pub(crate) fn handshake(self) -> Duration {
        self.of(Timeout::from_secs(5))
    }

    /// For tests on one machine.
    pub fn quick() -> Timing {
        Timing {
            unit: 1_000,
            heartbeat: 50,
            election_min: 200,
            election_max: 400,
            turn: None,
            append: 2_000,
            snapshot_idle: 5_000,
            connect: 300,
        }
    }

    /// The same times, but a failed leader is replaced soon after its lease has ended. A leader that
    /// only stalls for that long is replaced too.
    #[must_use]
    pub fn with_prompt_elections(self) -> Timing {
        Timing { turn: Some(self.heartbeat / 2), ..self }
    }

    /// How long a follower votes for no other node after the last message from its leader.
    pub(crate) fn lease(self) -> Duration {
        Duration::from_millis(self.election_max)
    }

    pub(crate) fn append_timeout(self) -> Duration {
        Duration::from_millis(self.append)
    }

    /// Maximum delay of a commit update if no entry follows.
    pub(crate) fn commit_update_delay(self) -> Duration {
        Duration::from_millis((self.heartbeat / 8).max(1))
    }

    pub(crate) fn timeouts(self) -> Timeouts {
        let span = Duration::from_millis;
        Timeouts {
            lease: self.lease(),
            election: span(self.election_min)..span(self.election_max),
            turn: self.turn.map(span),
        }
    }

    /// # Errors
    /// If the times contradict each other.
    pub(crate) fn check(self) -> Result<()> {
        let wrong = |why: &str| Err(Error::Timing(why.to_owned()));
        if self.heartbeat == 0 || self.election_min <= 2 * self.heartbeat {
            return wrong("the election timeout must be longer than two heartbeats");
        }
        if self.election_max <= self.election_min {
            return wrong("the maximum election timeout must be longer than the minimum");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_timings_are_valid() {
        Timing::default().check().unwrap();
        Timing::quick().check().unwrap();
        let timing = Timing::default();
        let worst = 2 * timing.election_max + 2 * timing.heartbeat;
        assert!(worst < 2_000, "a lost leader is replaced within 2 seconds");
    }

    #[test]
    fn contradictory_times_are_refused() {
        let timing = Timing { heartbeat: 600, ..Timing::default() };
        assert!(matches!(timing.check(), Err(Error::Timing(_))));
    }
}
