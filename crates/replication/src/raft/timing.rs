//! Election timeout, heartbeat interval, lease, and all other settings of openraft.
//!
//! ```text
//!  leader fails         lease expires         election timeout              new leader
//!     ├─── up to `election_max` ──┤├── `election_min..max` ──┤├─ votes, one sync each ─┤
//! ```
//!
//! Settings that differ from openraft's defaults, and why:
//!
//! - *pre-vote*: a node that was cut off must not depose the leader when it returns.
//! - *quorum-loss probe*: otherwise a leader that reaches only a minority keeps that minority from
//!   electing a leader that all can reach.
//! - *no leader restored at restart*: the leader may have lost entries that it sent to others, and
//!   would reuse their ids in the same term.
//! - *no automatic snapshots, no automatic purge*: a snapshot costs nothing until it is sent, and
//!   the log is the store. `node` decides how many entries stay.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy, StepDownPolicy};

use crate::entry_log::ShardId;
use crate::error::{Error, Result};

/// Times in milliseconds, the same on all nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval between the heartbeats of a leader.
    pub heartbeat: u64,
    /// Minimum election timeout: how long a follower waits for its leader before it campaigns. More
    /// than two heartbeats.
    pub election_min: u64,
    /// Maximum election timeout. Also the length of the leader lease.
    pub election_max: u64,
    /// If set, followers do not wait for the election timeout after the lease: they campaign in a
    /// fixed order, this far apart. Nodes may differ in it.
    pub turn: Option<u64>,
    /// How long a follower may take to store entries before the leader sends them again.
    pub append: u64,
    /// Maximum time without progress while a snapshot is sent.
    pub snapshot_idle: u64,
    /// Timeout for connecting to a peer.
    pub connect: u64,
}

impl Default for Timing {
    /// For disks that sync in some milliseconds. A failed leader is replaced within 2 seconds.
    fn default() -> Timing {
        Timing {
            heartbeat: 170,
            election_min: 500,
            election_max: 800,
            turn: None,
            append: 5_000,
            snapshot_idle: 30_000,
            connect: 1_000,
        }
    }
}

impl Timing {
    /// For tests on one machine.
    pub fn quick() -> Timing {
        Timing {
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

    /// The lease as the leader counts it: shorter, because the rates of clocks may differ by a
    /// tenth.
    pub(crate) fn trusted_lease(self) -> Duration {
        Duration::from_millis(self.election_max - self.election_max.div_ceil(10))
    }

    /// How long a node may take to become leader in a transfer: three syncs and as many messages.
    pub(crate) fn transfer_timeout(self) -> Duration {
        Duration::from_millis(self.election_min)
    }

    pub(crate) fn append_timeout(self) -> Duration {
        Duration::from_millis(self.append)
    }

    /// How long a follower may not know that an entry is committed, if no further entry follows.
    pub(crate) fn commit_update_delay(self) -> Duration {
        Duration::from_millis((self.heartbeat / 8).max(1))
    }

    /// Openraft's settings for the group of `shard`.
    ///
    /// # Errors
    /// If the times contradict each other.
    pub(crate) fn config(self, shard: ShardId) -> Result<Arc<Config>> {
        let config = Config {
            cluster_name: format!("shard {shard}"),
            // A group checks the time once in a heartbeat interval. The heartbeat must be due by
            // then even if the last one was late.
            heartbeat_interval: self.heartbeat * 7 / 8,
            heartbeat_min_interval: Some(self.heartbeat / 2),
            election_timeout_min: self.election_min,
            election_timeout_max: self.election_max,
            enable_pre_vote: Some(true),
            quorum_loss_probe_interval: Some(2 * self.election_max + self.heartbeat),
            enable_leader_restore: Some(false),
            // A follower whose disk was restored to an older state is sent what it lacks. Otherwise
            // its shards would silently have one copy less.
            allow_log_reversion: Some(true),
            removed_leader_step_down: StepDownPolicy::After(2 * self.heartbeat),
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: 64,
            max_payload_entries: 1024,
            install_snapshot_timeout: self.snapshot_idle,
            // If an entry cannot be applied, later ones wait here while the group continues to
            // vote.
            state_machine_channel_size: Some(1 << 20),
            backoff: "20ms 40ms 80ms ...500ms".into(),
            ..Config::default()
        };
        config.validate().map(Arc::new).map_err(|error| Error::Timing(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_timings_are_valid() {
        for timing in [Timing::default(), Timing::quick()] {
            let config = timing.config(ShardId(3)).unwrap();
            assert_eq!(config.enable_pre_vote, Some(true));
            assert_eq!(config.enable_leader_restore, Some(false));
            assert_eq!(config.allow_log_reversion, Some(true));
            assert_eq!(config.snapshot_policy, SnapshotPolicy::Never);
            assert!(config.quorum_loss_probe_interval >= Some(2 * timing.election_max));
            assert!(timing.trusted_lease() < timing.lease());
        }
        let timing = Timing::default();
        let worst = 2 * timing.election_max + 2 * timing.heartbeat;
        assert!(worst < 2_000, "a lost leader is replaced within 2 seconds");
    }

    #[test]
    fn contradictory_times_are_refused() {
        let timing = Timing { heartbeat: 600, ..Timing::default() };
        assert!(matches!(timing.config(ShardId(1)), Err(Error::Timing(_))));
    }
}
