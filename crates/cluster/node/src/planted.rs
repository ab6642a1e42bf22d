//! Planted bugs: the simulation must find each of them. A normal build has none.

/// Defines a function for each planted bug, which says whether the bug is there. The crate needs the
/// feature `simulation`.
#[doc(hidden)]
#[macro_export]
macro_rules! planted_bugs {
    ($($(#[$doc:meta])* $name:ident = $bug:ident;)*) => {$(
        $(#[$doc])*
        #[inline]
        pub fn $name() -> bool {
            #[cfg(feature = "simulation")]
            {
                aryavarth::planted::is_planted(aryavarth::planted::Planted::$bug)
            }
            #[cfg(not(feature = "simulation"))]
            {
                false
            }
        }
    )*};
}

planted_bugs! {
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
