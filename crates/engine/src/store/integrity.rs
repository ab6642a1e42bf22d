//! Detects corrupt data, and repairs or isolates it.

#[cfg(feature = "server")]
pub mod corrupt_keys;
#[cfg(feature = "server")]
pub mod flipped_bit;
pub mod inspect;
pub mod quarantine;
pub mod scrub;
pub mod verify;
