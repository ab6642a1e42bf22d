//! Saves where all indexes are, so that a restart reads only the keys that have changed since.
//!
//! ```text
//!  bookmark ─▶ deliver ─▶ capture each index ─▶ sync the segments and the store ─▶ replace the file
//!  file     │ `Checkpoint` as a protocol buffer │ XXH3 u64, seeded with the format │
//! ```
//!
//! # Invariants
//! - A checkpoint has all changes before its bookmark, and none that the store can lose.
//! - The file is in the folder of the log, and no backup has it. The bookmark recognizes a log that was
//!   put back beside it, with one exception: see `docs/decisions/search.md`.

use std::path::PathBuf;
use std::sync::Arc;

use aryavarth::disk::{read_file, replace_file};
use aryavarth::{Bookmark, KvStore};
use aryavarth_keyspace::Data;
use aryavarth_postings::Segment;
use aryavarth_search_index::FORMAT;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::changes::Changes;
use crate::error::Result;
use crate::live::{Captured, LiveIndex, SavedLiveIndex};

/// Bytes of the log behind the bookmark at which the next checkpoint is due.
const MAX_DISTANCE: u64 = 32 << 20;
/// A start reads at most so many. Compaction and searches wait meanwhile.
const MAX_REPLAYED: u64 = 2 << 30;
/// By how many milliseconds the expiry clock may be behind a checkpoint.
const CLOCK_TOLERANCE: u64 = 5000;
const TOO_OLD: &str = "they are too far behind the log";

#[derive(Clone, PartialEq, Message)]
struct Checkpoint {
    #[prost(uint64, repeated, tag = 1)]
    bookmark: Vec<u64>,
    #[prost(message, repeated, tag = 2)]
    indexes: Vec<SavedLiveIndex>,
    /// The indexes may lack keys that expire until then.
    #[prost(uint64, tag = 3)]
    time: u64,
}

/// Another release may have other stems.
fn checksum(bytes: &[u8]) -> [u8; 8] {
    let format = xxh3_64_with_seed(env!("CARGO_PKG_VERSION").as_bytes(), FORMAT);
    xxh3_64_with_seed(bytes, format).to_le_bytes()
}

/// The file, and what is known of its content.
pub(crate) struct Checkpoints {
    store: KvStore,
    /// `None` if there is no file.
    bookmark: Option<Bookmark>,
    /// Their files must stay.
    segments: Vec<Arc<Segment>>,
    /// That of the [`Storage`](crate::storage::Storage) when the file was written.
    version: u64,
    /// The time of the checkpoint that was read, until the clock can be compared with it.
    unchecked_time: Option<u64>,
}

impl Checkpoints {
    pub fn of(store: &KvStore) -> Checkpoints {
        Checkpoints {
            store: store.clone(),
            bookmark: None,
            segments: Vec::new(),
            version: 0,
            unchecked_time: None,
        }
    }

    fn path(&self) -> PathBuf {
        self.store.place().1.join("search-checkpoint")
    }

    /// Passes each saved index to `resume`, which returns its segments. Then reports the changes since.
    ///
    /// # Errors
    /// Why all of them must be rebuilt. The file is removed then.
    pub fn read(
        &mut self,
        resume: impl FnMut(SavedLiveIndex) -> Vec<Arc<Segment>>,
        changes: &Changes,
    ) -> std::result::Result<(), String> {
        let outcome = self.decode().and_then(|found| {
            let Some((bookmark, Checkpoint { indexes, time, .. })) = found else { return Ok(()) };
            if bookmark.distance(&self.store) > Some(MAX_REPLAYED) {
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
        let bytes =
            read_file(&**self.store.place().0, &self.path()).map_err(|it| it.to_string())?;
        let decode = |bytes: Vec<u8>| {
            let (bytes, _) =
                bytes.split_last_chunk().filter(|(bytes, sum)| checksum(bytes) == **sum)?;
            let checkpoint = Checkpoint::decode(bytes).ok()?;
            Some((Bookmark::load(&checkpoint.bookmark)?, checkpoint))
        };
        let invalid = || format!("{} is corrupt, or of another release", self.path().display());
        bytes.map(|bytes| decode(bytes).ok_or_else(invalid)).transpose()
    }

    /// Whether the clock has turned out to be behind the checkpoint. Keys that had expired are then back.
    pub fn has_clock_gone_back(&mut self) -> bool {
        let clock = self.store.clock();
        let time = self.unchecked_time.take_if(|_| clock.is_set());
        time > Some(clock.now().max(clock.running()).0 + CLOCK_TOLERANCE)
    }

    pub fn remove(&mut self) {
        // The next start checks a file that remains.
        let _ = self.store.place().0.remove(&self.path());
        (self.bookmark, self.segments) = Default::default();
    }

    pub fn is_due(&self, version: u64) -> bool {
        let is_far =
            |it: &Bookmark| it.distance(&self.store).is_none_or(|bytes| bytes > MAX_DISTANCE);
        version != self.version || self.bookmark.as_ref().is_some_and(is_far)
    }

    /// Writes a checkpoint, unless an index cannot be saved now.
    pub fn write(
        &mut self,
        version: u64,
        all: &[Arc<LiveIndex>],
        changes: &Changes,
        data: &Data,
    ) -> Result<()> {
        let bookmark = self.store.bookmark();
        changes.deliver(data)?;
        let mut indexes = Vec::new();
        let mut segments = Vec::new();
        for index in all {
            match index.capture() {
                Captured::Saved(saved, own) => {
                    indexes.push(*saved);
                    segments.extend(own);
                }
                Captured::Nothing => {}
                Captured::NotNow => return Ok(()),
            }
        }
        if indexes.is_empty() {
            self.remove();
        } else {
            segments.iter().try_for_each(|segment| segment.sync())?;
            let time = self.store.now().0.max(self.unchecked_time.unwrap_or(0));
            let mut bytes =
                Checkpoint { bookmark: bookmark.save(&self.store)?, indexes, time }.encode_to_vec();
            bytes.extend(checksum(&bytes));
            replace_file(&**self.store.place().0, &self.path(), &bytes)?;
            (self.bookmark, self.segments) = (Some(bookmark), segments);
        }
        self.version = version;
        Ok(())
    }

    /// Allows the removal of segments that only the checkpoint needs. A restart then rebuilds their indexes.
    pub fn release_segments(&mut self) {
        self.segments.clear();
    }
}
