//! The files of segments. Each block has a checksum, so opening a file need not read it.
//!
//! ```text
//!  │ block │ block │ … │ CRC-32C of each block u32 │ length of all blocks u64 │
//! ```
//!
//! A checksum also covers the name of the file and the number of the block.

mod checked;
mod folder;
mod mapping;
mod writer;

use std::path::Path;

pub(crate) use self::checked::CheckedFile;
pub(crate) use self::folder::Claim;
pub use self::folder::{Folder, SegmentName};
pub(crate) use self::writer::FileWriter;

/// In bytes.
const BLOCK: usize = 16 << 10;

/// The extensions of the files of a segment. The first three are those of tantivy.
pub(crate) const EXTENSIONS: [&str; 4] = ["term", "idx", "pos", "columns"];

fn checksum(path: &Path, number: usize, block: &[u8]) -> [u8; 4] {
    let name = crc32c::crc32c(path.file_name().unwrap_or_default().as_encoded_bytes());
    crc32c::crc32c_append(name ^ number as u32, block).to_le_bytes()
}
