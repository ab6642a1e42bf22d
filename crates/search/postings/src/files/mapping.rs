//! Exposes a memory-mapped file to tantivy without copying it.

use std::io;
use std::ops::Deref;
use std::sync::Arc;

use aryavarth::disk::DiskFile;
use stable_deref_trait::StableDeref;
use tantivy::directory::OwnedBytes;

/// Returns the content of a read-only file. The bytes are copied only if the disk does not support
/// memory mapping.
pub(super) fn map_file_contents(file: &Arc<dyn DiskFile>) -> io::Result<OwnedBytes> {
    let length = file.length() as usize;
    Ok(match file.lend(0, length) {
        Some(_) => OwnedBytes::new(Mapping { file: Arc::clone(file), length }),
        None => OwnedBytes::new(file.read_copy(0, length)?),
    })
}

struct Mapping {
    file: Arc<dyn DiskFile>,
    length: usize,
}

impl Deref for Mapping {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.file.lend(0, self.length).unwrap_or_default()
    }
}

// SAFETY: the bytes are borrowed from the file that the `Arc` owns, which is neither moved nor
// mutably borrowed while this clone of the `Arc` exists.
unsafe impl StableDeref for Mapping {}
