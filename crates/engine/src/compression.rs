//! Dictionary compression of values.
//!
//! Compaction compresses each value individually, using the dictionary of its output segment.
//! Dictionaries are kept in memory, so a read only has to fetch a single record.
//!
//! ```text
//!  survivors  │ header │ dictionary │ dictionary │ a, compressed │ b │ c, compressed │ …
//! ```
//!
//! [`dictionary`] manages the two on-disk copies of a dictionary, `codec` wraps zstd, and
//! `compaction::compressor` decides what to compress.
//!
//! # Invariants
//! - Only segments written by compaction have a dictionary. It precedes all other records, so it
//!   survives when the segment is truncated because of a torn tail or a full disk.
//! - The compression flag is set in the manifest before such a segment is created.
//! - A record's checksum covers the compressed bytes, and is verified before zstd reads them.

#[cfg_attr(feature = "zstd", path = "compression/zstd.rs")]
#[cfg_attr(not(feature = "zstd"), path = "compression/without_zstd.rs")]
mod codec;
mod dictionary;

pub use self::codec::{Encoder, IS_AVAILABLE, train};
pub use self::dictionary::Dictionary;
use crate::error::{Error, Result};

/// Checks that this build supports compressed values.
///
/// # Errors
/// Returns [`Error::InvalidOption`] if it does not. The message names `required_by` as the reason
/// that compression is required.
pub fn ensure_available(required_by: &str) -> Result<()> {
    IS_AVAILABLE.then_some(()).ok_or_else(|| Error::InvalidOption {
        name: "zstd, a Cargo feature of aryavarth,",
        value: "off".to_owned(),
        allowed: format!("on, for {required_by}"),
    })
}
