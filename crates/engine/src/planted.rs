//! Deliberately injected bugs, used to verify that the simulation's checks detect them.
//!
//! Code that can host a bug calls [`is_planted`] to see whether it is enabled. This module is
//! compiled only with the `simulation` feature. No bug is enabled on a thread until it calls
//! [`inject_bug`].

use std::cell::Cell;

/// A bug that a simulation can deliberately enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PlantedBug {
    /// An appended write is reported as durable before it was synced.
    AckBeforeSync,
    /// A follower that did not respond is counted towards the commit quorum.
    CommitMiscounted,
    /// Log entries are applied as soon as they are appended, before they are committed.
    AppliedBeforeCommitted,
    /// Recovery ignores truncations of the Raft log.
    TruncationForgotten,
    /// Leases use a clock that stops while the system is suspended.
    LeaseOnStoppingClock,
    /// A leader answers reads before it has applied the entries that earlier leaders acknowledged.
    ReadBeforeReady,
    /// Failed in-flight writes from an earlier term are still treated as pending.
    StaleOverlay,
    /// `WATCH` watches only its first key.
    LaterKeysNotWatched,
    /// The last records of a snapshot are not sent.
    SnapshotWithoutTail,
    /// The whole log is purged, including entries that are not applied.
    PurgeTooEarly,
    /// A checkpoint panics on the thread that requested it.
    CheckpointPanics,
    /// A node trusts its own clock without comparing it with those of its peers.
    ClockNotCompared,
    /// A follower serves reads before it has applied the writes that its leader acknowledged.
    FollowerDoesNotWait,
    /// Snapshots of a split shard omit the keys that are still stored in log entries of the
    /// original shard.
    SplitKeysNotCopied,
    /// Replicas are moved and erased without checking that the shard's other replicas are healthy.
    CopiesNotCounted,
    /// Followers do not report their backlog of unapplied entries.
    BacklogNotReported,
    /// A leader accepts writes while its shard is being split.
    SplitNotBarred,
    /// A node learns about shard splits only through topology updates.
    SplitNotNoticed,
    /// `XADD` does not write the entry to a large stream.
    StreamEntryLost,
    /// `XREADGROUP` does not store which entries the group has read.
    StreamEntryRepeated,
    /// `XREADGROUP` delivers entries without adding them to the pending entries list.
    PendingEntryLost,
    /// `XACK` does not persist the acknowledgment.
    AcknowledgmentLost,
    /// The elements of deleted collections are not removed.
    ElementsNotRemoved,
    /// An element popped by a blocked client is not removed from the list.
    BlockedPopNotWritten,
    /// A leader evicts a key locally without replicating the eviction.
    EvictionNotLogged,
}

impl PlantedBug {
    /// Every bug that can be injected.
    pub const ALL: [PlantedBug; 25] = [
        PlantedBug::AckBeforeSync,
        PlantedBug::CommitMiscounted,
        PlantedBug::AppliedBeforeCommitted,
        PlantedBug::TruncationForgotten,
        PlantedBug::LeaseOnStoppingClock,
        PlantedBug::ReadBeforeReady,
        PlantedBug::StaleOverlay,
        PlantedBug::LaterKeysNotWatched,
        PlantedBug::SnapshotWithoutTail,
        PlantedBug::PurgeTooEarly,
        PlantedBug::CheckpointPanics,
        PlantedBug::ClockNotCompared,
        PlantedBug::FollowerDoesNotWait,
        PlantedBug::SplitKeysNotCopied,
        PlantedBug::CopiesNotCounted,
        PlantedBug::BacklogNotReported,
        PlantedBug::SplitNotBarred,
        PlantedBug::SplitNotNoticed,
        PlantedBug::StreamEntryLost,
        PlantedBug::StreamEntryRepeated,
        PlantedBug::PendingEntryLost,
        PlantedBug::AcknowledgmentLost,
        PlantedBug::ElementsNotRemoved,
        PlantedBug::BlockedPopNotWritten,
        PlantedBug::EvictionNotLogged,
    ];
}

thread_local! {
    static BUG: Cell<Option<PlantedBug>> = const { Cell::new(None) };
}

/// Injects a bug on this thread, replacing the previous one.
pub fn inject_bug(bug: Option<PlantedBug>) {
    BUG.set(bug);
}

/// Returns whether `bug` is enabled on the current thread.
pub fn is_planted(bug: PlantedBug) -> bool {
    BUG.get() == Some(bug)
}
