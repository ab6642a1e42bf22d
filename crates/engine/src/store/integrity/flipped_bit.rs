//! Corrects a single flipped bit that prevents a store from opening.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Access, Disk, DiskLock};
use crate::error::{Error, Result};
use crate::ids::SegmentId;
use crate::manifest::Manifest;
use crate::options::{Create, Options};
use crate::record::correction::correct_single_bit;
use crate::record::{ChecksumSalt, RecordKind};
use crate::recovery;

/// Maximum length in bytes of a record to correct. The probability of a wrong correction grows with
/// the length.
const MAX_LENGTH: u64 = 1 << 20;

/// A single-bit correction that would make a corrupt record valid. The store stays locked while
/// this value exists.
///
/// In rare cases the corrected record differs from the original, so it should be compared with
/// another replica.
#[derive(Debug)]
pub struct FlippedBit {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file_length: u64,
    offset: u64,
    right_byte: u8,
    key: Option<Vec<u8>>,
    _lock: Box<dyn DiskLock>,
}

impl FlippedBit {
    /// Looks for a single flipped bit at the position that `corruption` reports. `corruption` is
    /// the error that occurred while opening the store in `directory`.
    pub fn find(directory: &Path, options: &Options, corruption: &Error) -> Option<FlippedBit> {
        let Error::Corrupt { path, offset, .. } = corruption else { return None };
        let (names, lock) =
            recovery::lock(&options.clone().create(Create::Never), directory).ok()?;
        let disk = Arc::clone(&options.disk);
        let segment = SegmentId(names.parse_file_number(path.file_name()?.to_str()?)?);
        let salt = ChecksumSalt::new(Manifest::load(&*disk, &names).ok()??.store, segment);
        let file = disk.open(path, Access::ReadOnly).ok()?;
        let length = file.length().checked_sub(*offset)?.min(MAX_LENGTH);
        let mut bytes = file.read_copy(*offset, length as usize).ok()?;
        let (header, position) = correct_single_bit(&mut bytes, salt, *offset)?;
        // Never correct a compression dictionary, because many values depend on it and the
        // correction could be wrong. A multi-bit error can look like a single-bit error, and no
        // peer could confirm the result.
        if header.kind() == RecordKind::Dictionary {
            return None;
        }
        let has_key = header.kind().has_value() || header.kind() == RecordKind::Remove;
        Some(FlippedBit {
            disk,
            path: path.clone(),
            file_length: file.length(),
            offset: offset + position as u64,
            right_byte: bytes[position],
            key: has_key.then(|| bytes[header.key_range()].to_vec()),
            _lock: lock,
        })
    }

    /// Returns the key that the corrected record sets or removes, if any.
    pub fn key(&self) -> Option<&[u8]> {
        self.key.as_deref()
    }

    /// Writes the corrected bit to disk and syncs it.
    ///
    /// # Errors
    /// Returns [`Error::Io`] if the file cannot be written.
    pub fn correct(self) -> Result<()> {
        let failed = |error| Error::io("write", &self.path, error);
        let access = Access::ReadWrite { capacity: self.file_length };
        let file = self.disk.open(&self.path, access).map_err(failed)?;
        file.write_at(self.offset, &[self.right_byte]).and_then(|()| file.sync()).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::log::segment::HEADER_LENGTH;
    use crate::options::Maintenance;
    use crate::record::encoded_length;
    use crate::store::KvStore;

    #[test]
    fn any_one_bit_of_a_record_is_corrected_but_not_two() {
        let disk = SimDisk::new();
        let options =
            Options::tiny_for_tests().maintenance(Maintenance::Manual).disk(Arc::new(disk.clone()));
        let store = KvStore::open_with("/store", options.clone()).unwrap();
        store.set("key", "value").unwrap();
        let path = store.contents().segments.all()[0].path.clone();
        store.close().unwrap();
        let original = disk.contents(&path);
        let flip = |bit: u64| disk.flip_bit(&path, HEADER_LENGTH + bit / 8, (bit % 8) as u8);
        let find = || {
            let error = KvStore::open_with("/store", options.clone()).err().unwrap();
            FlippedBit::find(Path::new("/store"), &options, &error)
        };
        let bits = 8 * encoded_length(3, 5, None);
        for bit in 0..bits {
            flip(bit);
            flip((bit + 9) % bits);
            assert!(find().is_none(), "{bit}");
            flip((bit + 9) % bits);
            let found = find().unwrap();
            assert_eq!(found.key(), Some(&b"key"[..]));
            found.correct().unwrap();
            assert_eq!(disk.contents(&path), original, "{bit}");
        }
    }
}
