//! A leader with a corrupt log steps down.
//!
//! ```text
//!  an entry cannot be applied ─▶ retried (see `apply_gate`), still votes ─▶ steps down whenever it leads
//!  an entry cannot be read for a follower ─▶ steps down ─▶ purges all applied entries
//! ```
//!
//! Writes after an entry that cannot be applied would never be answered. The node may still win an
//! election, if only it has all entries. Then it leads long enough to send them to the others.
//!
//! A leader that cannot read an entry steps down, because the next leader may have a good copy.
//! After the purge, this node sends a snapshot to any follower that needs the entry.

use aryavarth_topology::group_name;
use std::time::Duration;

use crate::entry_log::EntryIndex;
use crate::error::Error;
use crate::raft::group::Group;
use crate::raft::status::Role;

/// Interval between attempts to step down.
const INTERVAL: Duration = Duration::from_millis(250);

/// Steps down whenever an entry cannot be applied, until the group stops.
pub(crate) async fn step_down_while_blocked(group: Group) {
    let lost = Error::Unknown {
        cause: "the log is corrupt on this node, which can no longer apply the entry",
    };
    while group.replica().gate.blocked().await {
        step_down(&group).await;
        if group.leadership().borrow().role != Role::Leader {
            let _ = group.replica().step(|state| state.fail_pending_after(None, &lost));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Steps down and purges the log, because a follower needs entries that cannot be read.
pub(crate) async fn purge_corrupt_entries(group: Group) {
    // The only voter continues to lead: no other node has the entries.
    if !group.is_only_voter() {
        step_down(&group).await;
        let _ = group.replica().step(|state| state.raft.resign());
    }
    let shard = group.shard();
    match group.purge(EntryIndex(u64::MAX)).await {
        Ok(()) => tracing::warn!(
            "{}: corrupt log entries purged; followers that need them are sent a snapshot",
            group_name(shard)
        ),
        Err(error) => {
            tracing::error!("{}: corrupt log entries not purged: {error}", group_name(shard))
        }
    }
}

pub(crate) async fn step_down(group: &Group) {
    if let Err(error) = group.step_down().await {
        tracing::warn!(
            "{}: no other node has become leader yet: {error}",
            group_name(group.shard())
        );
    }
}
