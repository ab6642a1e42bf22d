//! Planted bugs: the simulation must find each of them. A normal build has none. Those of a node
//! are in its crate.

aryavarth_base::planted_bugs! {
    /// The effects of failed batches stay visible.
    overlay_is_stale = StaleOverlay;
    /// `WATCH` watches only its first key.
    later_keys_are_not_watched = LaterKeysNotWatched;
    /// `XADD` does not write the entry to a large stream.
    stream_entry_is_lost = StreamEntryLost;
    /// `XREADGROUP` does not store which entries the group has read.
    stream_entry_is_repeated = StreamEntryRepeated;
    /// `XREADGROUP` delivers entries that do not become pending.
    pending_entry_is_lost = PendingEntryLost;
    /// `XACK` does not write.
    acknowledgment_is_lost = AcknowledgmentLost;
    /// The elements of deleted collections are not removed.
    elements_are_not_removed = ElementsNotRemoved;
    /// What a blocked client pops stays in the list.
    blocked_pop_is_not_written = BlockedPopNotWritten;
    /// A leader evicts a key only from its own store.
    eviction_is_not_logged = EvictionNotLogged;
}
