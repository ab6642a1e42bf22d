//! The file format of segments. Every block has its own checksum, so a file can be opened without
//! reading all of it.
//!
//! ```text
//!  │ block │ block │ … │ CRC-32C of each block u32 │ length of all blocks u64 │
//! ```
//!
//! Each checksum also covers the file name and the block number.

mod checked;
mod folder;
mod mapping;
mod writer;

use std::path::Path;

pub(crate) use self::checked::ChecksummedFile;
pub(crate) use self::folder::SegmentFilesGuard;
pub use self::folder::{SegmentDirectory, SegmentName};
pub(crate) use self::writer::FileWriter;

/// Size of a checksummed block, in bytes.
const BLOCK: usize = 16 << 10;

/// The extensions of the files that make up a segment. The first three files use tantivy's formats.
pub(crate) const EXTENSIONS: [&str; 4] = ["term", "idx", "pos", "columns"];

fn checksum(path: &Path, number: usize, block: &[u8]) -> [u8; 4] {
    let name = crc32c::crc32c(path.file_name().unwrap_or_default().as_encoded_bytes());
    crc32c::crc32c_append(name ^ number as u32, block).to_le_bytes()
}
