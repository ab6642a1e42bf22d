//! Timing parameters: the election timeout, heartbeat interval, lease duration and connection
//! timeouts.
//!
//! ```text
//!  leader fails         lease expires         election timeout              new leader
//!     ├─── up to `election_max` ──┤├── `election_min..max` ──┤├─ votes, one sync each ─┤
//! ```

use std::time::Duration;

use aryavarth_raft::Timeouts;

use crate::error::{Error, Result};

/// A timeout for an operation that involves other nodes, specified for the default
/// `cluster-timeout`. [`Timing::scale`] scales it to the configured value.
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

/// The timing parameters of a node, all in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The `cluster-timeout` setting in milliseconds. Every [`Timeout`] is scaled by this value
    /// divided by 1,000.
    pub unit: u32,
    /// Interval between a leader's heartbeats, in milliseconds.
    pub heartbeat: u64,
    /// Minimum election timeout, which is how long a follower waits for its leader before it
    /// campaigns. It must exceed two heartbeat intervals.
    pub election_min: u64,
    /// Maximum election timeout, which is also the duration of the leader lease.
    pub election_max: u64,
    /// If set, followers skip the random election timeout when the lease expires. They instead
    /// campaign in a fixed order, this many milliseconds apart.
    pub turn: Option<u64>,
    /// How long a peer may be silent with requests in flight before its connection is replaced. A
    /// leader also steps down if a log write takes longer than this.
    pub append: u64,
    /// Maximum time without progress while a snapshot is sent.
    pub snapshot_idle: u64,
    /// Timeout for establishing a TCP connection to a peer.
    pub connect: u64,
}

impl Default for Timing {
    /// Returns timing suited to disks that sync within a few milliseconds. A failed leader is
    /// replaced within 2 seconds.
    fn default() -> Timing {
        Timing::from_cluster_timeout(Duration::from_secs(1))
    }
}

impl Timing {
    /// Returns the timing for the given `cluster-timeout`, which tolerates round trips of up to
    /// half that duration.
    pub fn from_cluster_timeout(cluster_timeout: Duration) -> Timing {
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

    /// Scales a nominal timeout to this node's `cluster-timeout`.
    pub fn scale(self, Timeout(span): Timeout) -> Duration {
        span.checked_mul(self.unit).map_or(Duration::MAX, |scaled| scaled / 1_000)
    }

    /// Returns the timeout for the first response on a new connection. This takes four round trips:
    /// TCP, TLS, authentication and the request itself.
    pub(crate) fn handshake_timeout(self) -> Duration {
        self.scale(Timeout::from_secs(5))
    }

    /// Returns short timeouts for tests that run on a single machine.
    pub fn for_local_tests() -> Timing {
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

    /// Returns a copy of this timing in which a failed leader is replaced soon after its lease
    /// expires. As a trade-off, a leader that merely stalls for that long is replaced too.
    #[must_use]
    pub fn with_fast_elections(self) -> Timing {
        Timing { turn: Some(self.heartbeat / 2), ..self }
    }

    /// Returns how long a follower refuses to vote for another node after the last message from its
    /// leader.
    pub(crate) fn lease_duration(self) -> Duration {
        Duration::from_millis(self.election_max)
    }

    pub(crate) fn append_timeout(self) -> Duration {
        Duration::from_millis(self.append)
    }

    /// Returns how long a commit update may be delayed when there is no new entry to carry it.
    pub(crate) fn commit_update_delay(self) -> Duration {
        Duration::from_millis((self.heartbeat / 8).max(1))
    }

    pub(crate) fn timeouts(self) -> Timeouts {
        let span = Duration::from_millis;
        Timeouts {
            lease: self.lease_duration(),
            election: span(self.election_min)..span(self.election_max),
            turn: self.turn.map(span),
        }
    }

    /// Validates the timing parameters.
    ///
    /// # Errors
    /// Fails if the parameters are inconsistent with each other.
    pub(crate) fn validate(self) -> Result<()> {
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
        Timing::default().validate().unwrap();
        Timing::for_local_tests().validate().unwrap();
        let timing = Timing::default();
        let worst = 2 * timing.election_max + 2 * timing.heartbeat;
        assert!(worst < 2_000, "a lost leader is replaced within 2 seconds");
    }

    #[test]
    fn contradictory_times_are_refused() {
        let timing = Timing { heartbeat: 600, ..Timing::default() };
        assert!(matches!(timing.validate(), Err(Error::Timing(_))));
    }
}
