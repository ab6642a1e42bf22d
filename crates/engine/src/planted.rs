//! Injected bugs, to test whether the checks of a simulation find them.
//!
//! The affected code calls [`is_planted`]. It is compiled only with the feature `simulation`. A
//! thread has no bug until [`plant`] is called.

use std::cell::Cell;

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Planted {
    /// An appended write is reported as durable before it was synced.
    AckBeforeSync,
    /// A follower that did not answer is counted as having the entries.
    CommitMiscounted,
    /// Entries are applied as soon as they are appended.
    AppliedBeforeCommitted,
    /// Recovery ignores truncations.
    TruncationForgotten,
    /// The clock for leases stops while the system is suspended.
    LeaseOnStoppingClock,
    /// A leader answers reads before it has applied the entries that earlier leaders acknowledged.
    ReadBeforeReady,
    /// Writes that were in flight in an earlier term, and failed, are still expected to be applied.
    StaleOverlay,
    /// `WATCH` watches only its first key.
    LaterKeysNotWatched,
    /// The last records of a snapshot are not sent.
    SnapshotWithoutTail,
    /// The whole log is purged, including entries that are not applied.
    PurgeTooEarly,
    /// A checkpoint panics on the thread that requested it.
    CheckpointPanics,
    /// A node uses its own clock without comparing it with the others.
    ClockNotCompared,
    /// A follower answers reads before it has applied what its leader acknowledged.
    FollowerDoesNotWait,
    /// Snapshots of a split shard lack the keys that are still in entries of the original shard.
    SplitKeysNotCopied,
    /// Copies are moved and erased as if all other copies of their shard worked.
    CopiesNotCounted,
    /// Followers do not report what they have yet to apply.
    BacklogNotReported,
    /// A leader accepts writes while its shard is split.
    SplitNotBarred,
    /// A node learns of splits only from the topology.
    SplitNotNoticed,
    /// `XADD` does not write the entry to a large stream.
    StreamEntryLost,
    /// `XREADGROUP` does not store which entries the group has read.
    StreamEntryRepeated,
    /// `XREADGROUP` delivers entries that do not become pending.
    PendingEntryLost,
    /// `XACK` does not write.
    AcknowledgmentLost,
    /// The elements of deleted collections are not removed.
    ElementsNotRemoved,
    /// What a blocked client pops stays in the list.
    BlockedPopNotWritten,
    /// A leader evicts a key only from its own store.
    EvictionNotLogged,
}

impl Planted {
    /// All bugs.
    pub const ALL: [Planted; 25] = [
        Planted::AckBeforeSync,
        Planted::CommitMiscounted,
        Planted::AppliedBeforeCommitted,
        Planted::TruncationForgotten,
        Planted::LeaseOnStoppingClock,
        Planted::ReadBeforeReady,
        Planted::StaleOverlay,
        Planted::LaterKeysNotWatched,
        Planted::SnapshotWithoutTail,
        Planted::PurgeTooEarly,
        Planted::CheckpointPanics,
        Planted::ClockNotCompared,
        Planted::FollowerDoesNotWait,
        Planted::SplitKeysNotCopied,
        Planted::CopiesNotCounted,
        Planted::BacklogNotReported,
        Planted::SplitNotBarred,
        Planted::SplitNotNoticed,
        Planted::StreamEntryLost,
        Planted::StreamEntryRepeated,
        Planted::PendingEntryLost,
        Planted::AcknowledgmentLost,
        Planted::ElementsNotRemoved,
        Planted::BlockedPopNotWritten,
        Planted::EvictionNotLogged,
    ];
}

thread_local! {
    static BUG: Cell<Option<Planted>> = const { Cell::new(None) };
}

/// Injects a bug on this thread, replacing the previous one.
pub fn plant(bug: Option<Planted>) {
    BUG.set(bug);
}

/// Whether this bug is injected on this thread.
pub fn is_planted(bug: Planted) -> bool {
    BUG.get() == Some(bug)
}
