//! Deliberate bugs that the simulation must detect, to prove that its checks work. Normal builds
//! contain none of them. Bugs for cluster nodes are declared in the cluster layer.

aryavarth_base::planted_bugs! {
    /// The effects of failed batches stay visible.
    overlay_is_stale = StaleOverlay;
    /// `WATCH` watches only its first key.
    later_keys_are_not_watched = LaterKeysNotWatched;
    /// `XADD` does not write the entry to a large stream.
    stream_entry_is_lost = StreamEntryLost;
    /// `XREADGROUP` does not record which entries the group has read.
    stream_entry_is_repeated = StreamEntryRepeated;
    /// `XREADGROUP` delivers entries without adding them to the pending list.
    pending_entry_is_lost = PendingEntryLost;
    /// `XACK` does not persist the acknowledgment.
    acknowledgment_is_lost = AcknowledgmentLost;
    /// The elements of deleted collections are not removed.
    elements_are_not_removed = ElementsNotRemoved;
    /// An element popped by a blocked client stays in the list.
    blocked_pop_is_not_written = BlockedPopNotWritten;
    /// A leader evicts a key from its own store without replicating the eviction.
    eviction_is_not_logged = EvictionNotLogged;
}
