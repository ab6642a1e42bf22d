//! Hooks that let the deterministic simulation control crates which do not depend on it.

#[cfg(feature = "simulation")]
static RANDOM_SOURCE: std::sync::OnceLock<fn() -> Option<u64>> = std::sync::OnceLock::new();

/// Sets the function that [`seeded_random`] calls. Only the first call in a process has an effect.
#[cfg(feature = "simulation")]
pub fn install_random_source(source: fn() -> Option<u64>) {
    RANDOM_SOURCE.get_or_init(|| source);
}

/// Returns a random number that is determined by the seed of the simulation, or `None` if this
/// thread is not running a simulated node.
#[cfg(feature = "simulation")]
pub fn seeded_random() -> Option<u64> {
    RANDOM_SOURCE.get().and_then(|source| source())
}

/// Defines one function per planted bug that returns whether the bug is enabled. The calling crate
/// must declare a `simulation` feature.
#[doc(hidden)]
#[macro_export]
macro_rules! planted_bugs {
    ($($(#[$doc:meta])* $name:ident = $bug:ident;)*) => {$(
        $(#[$doc])*
        #[inline]
        pub fn $name() -> bool {
            #[cfg(feature = "simulation")]
            {
                aryavarth::planted::is_planted(aryavarth::planted::PlantedBug::$bug)
            }
            #[cfg(not(feature = "simulation"))]
            {
                false
            }
        }
    )*};
}
