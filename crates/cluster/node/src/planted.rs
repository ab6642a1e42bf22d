//! Planted bugs: the simulation must find each of them. A normal build has none.

aryavarth_base::planted_bugs! {
    /// The node uses its own clock only.
    clock_is_not_compared = ClockNotCompared;
    /// Copies are moved and erased as if all others worked.
    copies_are_not_counted = CopiesNotCounted;
    /// A follower answers before it has applied what its leader has acknowledged.
    follower_does_not_wait = FollowerDoesNotWait;
    /// A leader goes on answering while its shard is split.
    split_is_not_barred = SplitNotBarred;
    /// The node learns of splits from the topology alone.
    split_is_not_noticed = SplitNotNoticed;
}
