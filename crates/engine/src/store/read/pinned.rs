//! Zero-copy values that remain valid after the read that returned them.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::disk::DiskLock;
use crate::error::{Error, Result};
use crate::log::pinned::PinnedBytes;
use crate::options::ConcurrentWriters;
use crate::reclaim::pin;
use crate::record::{Record, ValuePointer};
use crate::store::Keyspace;

/// A value borrowed from the store's files, created by [`Keyspace::get_pinned`].
///
/// The value is unaffected if its key is overwritten or removed, or if the store is closed. While
/// it exists, the disk space of its file is not freed and no other process can open the store for
/// writing. Short values are copied instead, so neither restriction applies to them.
pub struct PinnedValue(Bytes);

enum Bytes {
    Copied(Box<[u8]>),
    // `bytes` must be dropped before `_lock`, because another process may truncate the file as soon
    // as the lock is released.
    Mapped { bytes: PinnedBytes, _lock: Arc<dyn DiskLock> },
}

impl PinnedValue {
    /// Returns whether all bytes read from the value so far were correct.
    ///
    /// If the disk later fails to load part of the value, that part reads as zeros and this returns
    /// `false`. In that case, call [`get`](Keyspace::get) to obtain either the value or the error.
    pub fn is_intact(&self) -> bool {
        match &self.0 {
            Bytes::Copied(_) => true,
            Bytes::Mapped { bytes, .. } => bytes.is_intact(),
        }
    }

    pub(in crate::store) fn read(keyspace: &Keyspace, key: &[u8]) -> Result<Option<PinnedValue>> {
        let contents = keyspace.contents();
        let writers = keyspace.core().options.writers;
        let lock = || keyspace.open.directory_lock();
        contents.check_open()?;
        let guard = pin();
        let mut answer = None;
        keyspace.state.index.find(&guard, contents.hash(key), key, |location| {
            let segment = contents.segment(location, &guard);
            segment.with_record(&guard, location.offset(), |_, record| {
                if record.key != key {
                    return false;
                }
                let place = ValuePointer::from_record(record);
                let mut take = |whole: &Record<'_>| -> Result<PinnedValue> {
                    let (owner, offset) = match place {
                        None => (Some(segment), location.offset()),
                        Some(at) => {
                            (contents.segments.get_if_referenced(at.segment, &guard), at.offset)
                        }
                    };
                    // Copy the value if a writer in another process could truncate the file.
                    let owner = owner.filter(|_| writers == ConcurrentWriters::Excluded);
                    let pinned =
                        owner.and_then(|it| PinnedBytes::new(it, &guard, offset, whole.value));
                    Ok(PinnedValue(match pinned {
                        Some(bytes) => Bytes::Mapped { bytes, _lock: lock().ok_or(Error::Closed)? },
                        None => Bytes::Copied(whole.value.into()),
                    }))
                };
                let is_there = !contents.is_expired(record.expires_at);
                answer = is_there.then(|| contents.with_value(&guard, record, &mut take));
                true
            })
        })?;
        answer.transpose()?.flatten().transpose()
    }
}

impl Deref for PinnedValue {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Bytes::Copied(bytes) => bytes,
            Bytes::Mapped { bytes, .. } => bytes.bytes(),
        }
    }
}

impl AsRef<[u8]> for PinnedValue {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for PinnedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PinnedValue").field("length", &self.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::log::segment::HEADER_LENGTH;
    use crate::options::{Maintenance, Options, StoreAccess};
    use crate::store::KvStore;

    const LONG: usize = 3000;

    fn options() -> Options {
        Options::tiny_for_tests().maintenance(Maintenance::Manual)
    }

    fn is_mapped(value: &PinnedValue) -> bool {
        matches!(value.0, Bytes::Mapped { .. })
    }

    #[test]
    fn a_pinned_value_outlives_removal_compaction_and_the_store() {
        let directory = tempfile::tempdir().unwrap();
        let store = KvStore::open_with(directory.path(), options()).unwrap();
        store.set("long", [7_u8; LONG]).unwrap();
        store.set("moved", [8_u8; LONG]).unwrap();
        store.expire_in("moved", Duration::from_secs(60)).unwrap();
        store.set("short", "x").unwrap();
        let values = ["long", "moved", "short"].map(|key| store.get_pinned(key).unwrap().unwrap());
        assert_eq!(values.each_ref().map(is_mapped), [true, true, false]);
        assert!(store.get_pinned("missing").unwrap().is_none());
        store.remove("long").unwrap();
        (0..9_u8).for_each(|number| store.set("other", [number; LONG]).unwrap());
        store.compact().unwrap();
        store.close().unwrap();
        let [long, moved, short] = values;
        assert!(*long == [7; LONG] && *moved == [8; LONG] && *short == *b"x");
        assert!(long.is_intact() && moved.is_intact());
    }

    #[test]
    fn no_writer_opens_the_store_while_a_value_is_pinned() {
        let directory = tempfile::tempdir().unwrap();
        let store = KvStore::open_with(directory.path(), options()).unwrap();
        store.set("long", [7_u8; LONG]).unwrap();
        let value = store.get_pinned("long").unwrap().unwrap();
        store.close().unwrap();
        let refused = KvStore::open_with(directory.path(), options());
        assert!(matches!(refused, Err(Error::Locked { .. })), "{refused:?}");
        drop(value);
        let reader = options().access(StoreAccess::ReadOnly);
        let store = KvStore::open_with(directory.path(), reader).unwrap();
        assert_eq!(*store.get_pinned("long").unwrap().unwrap(), [7; LONG]);
    }

    #[test]
    fn a_segment_is_not_truncated_while_a_value_is_pinned() {
        let directory = tempfile::tempdir().unwrap();
        let store = KvStore::open_with(directory.path(), options()).unwrap();
        store.set("long", [7_u8; LONG]).unwrap();
        store.set("next", [7_u8; LONG]).unwrap();
        let segments = &store.contents().segments;
        let first = segments.all().remove(0);
        assert!(first.is_sealed());
        let value = store.get_pinned("long").unwrap().unwrap();
        let length = first.file().length();
        segments.truncate_sealed_segment(&first, HEADER_LENGTH).unwrap();
        assert_eq!(first.file().length(), length);
        assert_eq!(*value, [7; LONG]);
        drop(value);
        // Retry, because other tests in this process can delay the truncation.
        let is_truncated = |_| {
            segments.truncate_sealed_segment(&first, HEADER_LENGTH).unwrap();
            first.file().length() == HEADER_LENGTH
        };
        assert!((0..20).any(is_truncated));
    }
}
