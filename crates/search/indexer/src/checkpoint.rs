//! Checkpoints the state of all search indexes, so that a restart only has to read the keys that
//! changed afterwards.
//!
//! A checkpoint contains a bookmark, which is a position in the store's log. For each index, it
//! also lists the segments and the keys that have yet to be indexed. At startup, the log is
//! replayed from the bookmark to find the changed keys.
//!
//! ```text
//!  bookmark ─▶ deliver ─▶ capture each index ─▶ sync the segments and the store ─▶ replace the file
//!  file     │ `Checkpoint` as a protocol buffer │ XXH3 u64, seeded with the format │
//! ```
//!
//! # Invariants
//! - A checkpoint accounts for every change before its bookmark, and for none that the store could
//!   still lose.
//! - The file is kept in the log's directory and is not included in backups. The bookmark detects a
//!   log that was restored next to it, with one exception described in `docs/decisions/search.md`.

use std::path::PathBuf;
use std::sync::Arc;

use aryavarth::disk::{read_file, replace_file};
use aryavarth::{Bookmark, KvStore};
use aryavarth_keyspace::Data;
use aryavarth_postings::Segment;
use aryavarth_search_index::FORMAT;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::changes::ChangeRouter;
use crate::error::Result;
use crate::live::{CheckpointCaptureOutcome, IndexCheckpoint, LiveIndex};
use crate::storage::Storage;

/// A new checkpoint is due once the log has grown by this many bytes since the last one.
const MAX_DISTANCE: u64 = 32 << 20;
/// Maximum number of log bytes to replay at startup, during which compaction and searches are
/// blocked.
const MAX_REPLAYED: u64 = 2 << 30;
/// How far the expiry clock may be behind a checkpoint's timestamp before the indexes are rebuilt,
/// in milliseconds.
const CLOCK_TOLERANCE: u64 = 5000;
const TOO_OLD: &str = "they are too far behind the log";

#[derive(Clone, PartialEq, Message)]
struct Checkpoint {
    #[prost(uint64, repeated, tag = 1)]
    bookmark: Vec<u64>,
    #[prost(message, repeated, tag = 2)]
    indexes: Vec<IndexCheckpoint>,
    /// The checkpoint's timestamp in Unix milliseconds. Keys that expire by then may be missing
    /// from the indexes.
    #[prost(uint64, tag = 3)]
    time: u64,
}

/// Returns the checksum of a checkpoint. It covers the software version, because another release
/// may stem words differently.
fn checksum(bytes: &[u8]) -> [u8; 8] {
    let format = xxh3_64_with_seed(env!("CARGO_PKG_VERSION").as_bytes(), FORMAT);
    xxh3_64_with_seed(bytes, format).to_le_bytes()
}

/// Reads and writes the checkpoint file, and keeps track of the log position and the segments that
/// the current checkpoint refers to.
pub(crate) struct CheckpointStore {
    store: KvStore,
    /// The log position of the current checkpoint, or `None` if there is no checkpoint file.
    bookmark: Option<Bookmark>,
    /// The segments that the checkpoint refers to, held so that their files are not deleted.
    segments: Vec<Arc<Segment>>,
    /// The version of the [`Storage`] when the checkpoint was written.
    version: u64,
    /// The timestamp of the loaded checkpoint, kept until the store's clock is set and can be
    /// compared with it.
    unchecked_time: Option<u64>,
}

impl CheckpointStore {
    pub fn for_store(store: &KvStore) -> CheckpointStore {
        CheckpointStore {
            store: store.clone(),
            bookmark: None,
            segments: Vec::new(),
            version: 0,
            unchecked_time: None,
        }
    }

    fn path(&self) -> PathBuf {
        self.store.disk_and_log_folder().1.join("search-checkpoint")
    }

    /// Loads the checkpoint and passes each saved index to `resume`, which must return that index's
    /// segments. Then notifies `changes` of all writes made since the checkpoint.
    ///
    /// # Errors
    /// Returns the reason if the checkpoint is unusable. Its file is then removed, and all indexes
    /// must be rebuilt.
    pub fn read(
        &mut self,
        resume: impl FnMut(IndexCheckpoint) -> Vec<Arc<Segment>>,
        changes: &ChangeRouter,
    ) -> std::result::Result<(), String> {
        let outcome = self.decode().and_then(|found| {
            let Some((bookmark, Checkpoint { indexes, time, .. })) = found else { return Ok(()) };
            if bookmark.bytes_to_catch_up(&self.store) > Some(MAX_REPLAYED) {
                return Err(TOO_OLD.to_owned());
            }
            self.unchecked_time = Some(time);
            self.segments = indexes.into_iter().flat_map(resume).collect();
            self.bookmark.insert(bookmark).report_changes(&self.store, changes).map_err(|error| {
                match error {
                    aryavarth::Error::OtherStore => {
                        "they belong to another history of the store".to_owned()
                    }
                    aryavarth::Error::ChangesLost { .. } => TOO_OLD.to_owned(),
                    error => error.to_string(),
                }
            })
        });
        outcome.inspect_err(|_| self.remove())
    }

    fn decode(&self) -> std::result::Result<Option<(Bookmark, Checkpoint)>, String> {
        let bytes = read_file(&**self.store.disk_and_log_folder().0, &self.path())
            .map_err(|it| it.to_string())?;
        let decode = |bytes: Vec<u8>| {
            let (bytes, _) =
                bytes.split_last_chunk().filter(|(bytes, sum)| checksum(bytes) == **sum)?;
            let checkpoint = Checkpoint::decode(bytes).ok()?;
            Some((Bookmark::load(&checkpoint.bookmark)?, checkpoint))
        };
        let invalid = || format!("{} is corrupt, or of another release", self.path().display());
        bytes.map(|bytes| decode(bytes).ok_or_else(invalid)).transpose()
    }

    /// Returns whether the clock is behind the checkpoint's timestamp, in which case keys that had
    /// expired may exist again.
    pub fn has_clock_moved_backward(&mut self) -> bool {
        let clock = self.store.clock();
        let time = self.unchecked_time.take_if(|_| clock.is_set());
        time > Some(clock.now().max(clock.unclamped_now()).0 + CLOCK_TOLERANCE)
    }

    pub fn remove(&mut self) {
        // A failed deletion is harmless, because the next startup validates the file.
        let _ = self.store.disk_and_log_folder().0.remove(&self.path());
        (self.bookmark, self.segments) = Default::default();
    }

    pub fn is_due(&self, version: u64) -> bool {
        let is_far = |it: &Bookmark| {
            it.bytes_to_catch_up(&self.store).is_none_or(|bytes| bytes > MAX_DISTANCE)
        };
        version != self.version || self.bookmark.as_ref().is_some_and(is_far)
    }

    /// Writes a checkpoint, unless an index cannot be saved now or the disk is nearly full. The
    /// previous checkpoint then remains valid.
    pub fn write(
        &mut self,
        version: u64,
        all: &[Arc<LiveIndex>],
        changes: &ChangeRouter,
        data: &Data,
        storage: &Storage,
    ) -> Result<()> {
        let bookmark = self.store.bookmark();
        changes.deliver_changes(data)?;
        let mut indexes = Vec::new();
        let mut segments = Vec::new();
        for index in all {
            match index.capture_checkpoint() {
                CheckpointCaptureOutcome::Saved(saved, own) => {
                    indexes.push(*saved);
                    segments.extend(own);
                }
                CheckpointCaptureOutcome::Nothing => {}
                CheckpointCaptureOutcome::NotNow => return Ok(()),
            }
        }
        if indexes.is_empty() {
            self.remove();
        } else {
            let size: usize = indexes.iter().map(Message::encoded_len).sum();
            if storage.check_free_space(self.store.disk_and_log_folder().1, size).is_err() {
                return Ok(());
            }
            segments.iter().try_for_each(|segment| segment.sync())?;
            let time = self.store.now().0.max(self.unchecked_time.unwrap_or(0));
            let mut bytes =
                Checkpoint { bookmark: bookmark.save(&self.store)?, indexes, time }.encode_to_vec();
            bytes.extend(checksum(&bytes));
            replace_file(&**self.store.disk_and_log_folder().0, &self.path(), &bytes)?;
            (self.bookmark, self.segments) = (Some(bookmark), segments);
        }
        self.version = version;
        Ok(())
    }

    /// Releases the segments that only the checkpoint refers to, so that they can be deleted. If
    /// the server then restarts from this checkpoint, it has to rebuild the affected search
    /// indexes.
    pub fn release_segments(&mut self) {
        self.segments.clear();
    }
}
