//! Deliberately injected bugs, which verify that the simulation can detect them. They are compiled
//! out of normal builds.

aryavarth_base::planted_bugs! {
    /// Planted bug: a node trusts its own clock without comparing it with those of other nodes.
    clock_is_not_compared = ClockNotCompared;
    /// Planted bug: replicas are moved and deleted without checking that the remaining ones are
    /// healthy.
    copies_are_not_counted = CopiesNotCounted;
    /// Planted bug: a follower serves a read before it has applied the writes that its leader has
    /// acknowledged.
    follower_does_not_wait = FollowerDoesNotWait;
    /// Planted bug: a leader keeps serving requests while its shard is being split.
    split_is_not_barred = SplitNotBarred;
    /// Planted bug: a node does not notice a shard split until it appears in the topology.
    split_is_not_noticed = SplitNotNoticed;
}
