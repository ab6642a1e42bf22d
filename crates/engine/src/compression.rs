//! Compressed values. Compaction compresses each value alone, with the dictionary of its segment. So
//! a read needs only the record and memory.
//!
//! ```text
//!  survivors  │ header │ dictionary │ dictionary │ a, compressed │ b │ c, compressed │ …
//! ```
//!
//! [`dictionary`] has the two copies on disk, and `codec` is zstd. `compaction::compressor` decides
//! what is compressed.
//!
//! # Invariants
//! - Only segments of survivors have a dictionary. It precedes all other records, so it remains
//!   when a torn tail or a full disk truncates the segment.
//! - The manifest has its flag for compression before such a segment is created.
//! - The checksum of a record covers the compressed bytes, and is checked before zstd reads them.

#[cfg_attr(feature = "zstd", path = "compression/zstd.rs")]
#[cfg_attr(not(feature = "zstd"), path = "compression/without_zstd.rs")]
mod codec;
mod dictionary;

pub use self::codec::{Encoder, IS_AVAILABLE, train};
pub use self::dictionary::Dictionary;
use crate::error::{Error, Result};

/// Fails in a build that can neither write nor read compressed values.
///
/// # Errors
/// [`Error::InvalidOption`], which names `user` as what needs them.
pub fn require(user: &str) -> Result<()> {
    IS_AVAILABLE.then_some(()).ok_or_else(|| Error::InvalidOption {
        name: "zstd, a Cargo feature of aryavarth,",
        value: "off".to_owned(),
        allowed: format!("on, for {user}"),
    })
}
