//! Opens a store and rebuilds its index, regardless of how the previous process exited.
//!
//! The log is the source of truth, and the checkpoint is only a cache of the index. Recovery opens
//! the segments listed in the manifest, loads the checkpoint if it is valid, and replays the
//! records that the checkpoint does not cover. When it finds an invalid record, it must decide
//! whether that is an interrupted write, which can be truncated, or damage to synced data, which
//! must be reported.
//!
//! ```text
//!  lock ─▶ read manifest ─▶ open segments ─▶ load checkpoint ─▶ replay the remaining log
//!            │                │                │                  │
//!          if missing:      if missing or    if invalid:        at an invalid record:
//!          a new or KVS1    from another     ignore it          see `torn_tail`
//!          store            store: corruption
//! ```
//!
//! # Invariants
//! - All synced data is recovered, or an error identifies where it is missing.
//! - The recovered log is a prefix of what was written. If a segment is truncated, all later
//!   segments are emptied.
//! - Recovered records are synced before they can be read.
//!
//! A store opened read-only is recovered only in memory: the log ends where it would have been
//! truncated, and no file is modified. A power failure can therefore still lose records that a
//! killed writer had not synced. [`snapshot`] opens a store while another process is writing to it.

mod directory;
mod files;
mod overflow;
mod replay;
mod snapshot;
pub mod torn_tail;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub use directory::{find, lock, reject_symlink};
pub(crate) use files::{belongs_to_store, is_segment, read_file_prefix};
use files::{check_manifest_is_current, remove_leftover_files};
use overflow::IndexOverflow;
use snapshot::ConcurrentOpenState;
pub use snapshot::recover_snapshot;

use crate::checkpoint::{Checkpoint, CheckpointedSegment};
use crate::clock::ClockRecord;
use crate::compaction::Progress;
use crate::compression::{self, Dictionary};
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location, SegmentId, Sequence};
use crate::index::{DisplacedEntry, KeyHash};
use crate::keyspaces::Keyspaces;
use crate::keyspaces::catalog::Catalog;
use crate::keyspaces::key_index::KeyIndex;
use crate::kvs1;
use crate::log::Segments;
use crate::log::keys::LogKeyReader;
use crate::log::segment::{HEADER_LENGTH, Segment, check_header};
use crate::manifest::{Manifest, SegmentRole, SegmentState, StoreOrigin};
use crate::names::{MANIFEST_VERSION, SECRET_SEED_MANIFEST_VERSION, StorePaths};
use crate::options::{ConcurrentWriters, Create, Options, StoreAccess};
use crate::ordered::KeySource;
use crate::reclaim::pin;
use crate::replicated::replay::ReplayedLogs;
use crate::replicated::tables::Replicas;

/// How recovery responds to corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionPolicy {
    /// Do not open the store.
    Refuse,
    /// Collect the errors, load what is intact, and change nothing on disk.
    Skip,
}

/// Whether recovery may rely on the checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointTrustPolicy {
    /// Use the checkpoint if it is valid.
    Checkpoint,
    /// Ignore the checkpoint, and read and verify every record.
    RecordsOnly,
}

/// The result of recovery.
#[derive(Debug)]
pub struct RecoveredStore {
    pub segments: Arc<Segments>,
    pub keyspaces: Keyspaces,
    /// Records in the checkpoint whose keyspace was cleared or dropped later.
    pub abandoned: Vec<Location>,
    pub replicas: Replicas,
    /// The segment to which new writes will be appended.
    pub active: Option<Arc<Segment>>,
    /// An empty segment to switch to when `active` is full.
    pub prepared: Option<Arc<Segment>>,
    /// Unsealed segments that will receive no more writes. The caller must seal them.
    pub filled: Vec<Arc<Segment>>,
    /// The corruption that recovery skipped over.
    pub corruption: Vec<Error>,
    /// KVS1 logs that must be converted into this store.
    pub conversion: Option<Vec<kvs1::Kvs1Log>>,
    pub report: RecoveryReport,
}

/// Statistics about the recovery performed when the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Number of keys loaded from the checkpoint.
    pub keys_from_checkpoint: u64,
    /// Number of records replayed from the log.
    pub records_replayed: u64,
    /// Number of log bytes that were replayed because no checkpoint covered them.
    pub bytes_replayed: u64,
    /// Number of bytes truncated from a torn tail of the log.
    pub bytes_cut: u64,
}

/// Returns whether recovery may modify files, as opposed to only rebuilding in-memory state.
fn repairs_files(options: &Options, on_corruption: CorruptionPolicy) -> bool {
    on_corruption == CorruptionPolicy::Refuse && options.access == StoreAccess::ReadWrite
}

/// Recovers the store whose paths are given by `names`. The caller must hold the store's lock.
///
/// # Errors
/// Returns [`Error::Corrupt`] if corruption is found under [`CorruptionPolicy::Refuse`],
/// [`Error::NewerFormat`] if the format is too new, or [`Error::Io`] if disk access fails.
pub fn recover(
    options: &Options,
    names: &StorePaths,
    on_corruption: CorruptionPolicy,
    trust: CheckpointTrustPolicy,
) -> Result<RecoveredStore> {
    recover_with_progress(options, names, on_corruption, trust, &mut |_| {})
}

/// Recovers a store like [`recover`], calling `progress` after each segment.
pub fn recover_with_progress(
    options: &Options,
    names: &StorePaths,
    on_corruption: CorruptionPolicy,
    trust: CheckpointTrustPolicy,
    progress: &mut dyn FnMut(Progress),
) -> Result<RecoveredStore> {
    let disk = &*options.disk;
    let repairs_files = repairs_files(options, on_corruption);
    if repairs_files {
        // The previous process may have been killed between renaming a file and syncing the
        // directory. Make any such rename durable before relying on it.
        disk.sync_directory(names.folder()).map_err(|e| Error::io("sync", names.folder(), e))?;
    }
    let files = disk.list(names.folder()).map_err(|e| Error::io("list", names.folder(), e))?;
    let (found, version) = Manifest::load_with_version(disk, names)?.unzip();
    let beside = ConcurrentOpenState::begin(options, names, found.as_ref());
    let kvs1_logs = kvs1::find_logs(disk, names, &files, found.as_ref())?;
    let mut manifest = match found {
        Some(manifest) => manifest,
        None => first_manifest(options, names, &files, &kvs1_logs, on_corruption)?,
    };
    let needs_new_seed = version.is_some_and(|version| version < SECRET_SEED_MANIFEST_VERSION);
    if needs_new_seed {
        manifest.hash_seed = disk.random();
    }
    if manifest.has_compression {
        compression::ensure_available("a store with compressed values")?;
    }
    if manifest.origin == StoreOrigin::Kvs1Converting {
        // The KVS1 conversion was interrupted, so restart it from scratch.
        manifest.segments.clear();
    }
    let outdated = check_manifest_is_current(disk, names, &files, &manifest);
    if on_corruption == CorruptionPolicy::Refuse {
        outdated.clone()?;
        if repairs_files
            && let Some(stranger) =
                remove_leftover_files(disk, names, &files, &manifest, &kvs1_logs)?
        {
            // The directory contains a file that is named like a segment but does not belong to
            // this store. Make sure that no new segment gets the same number.
            manifest.next_segment = manifest.next_segment.max(SegmentId(stranger).next());
        }
        if manifest.origin == StoreOrigin::Kvs1Converted {
            // Clear the marker, so that files with KVS1 names that appear later are not mistaken
            // for already converted logs.
            manifest.origin = StoreOrigin::Native;
        }
    }
    let segments = Arc::new(Segments::new(options, names, &manifest));
    let mut recovery = Recovery {
        options,
        on_corruption,
        segments: Arc::clone(&segments),
        keyspaces: Keyspaces::new(&manifest.keyspaces),
        abandoned: Vec::new(),
        checkpoint: HashMap::new(),
        sealed: HashSet::new(),
        corruption: Vec::new(),
        report: RecoveryReport::default(),
        newest: Sequence(manifest.next_sequence.0 - 1),
        checkpointed: None,
        last_in_log: None,
        replicated: ReplayedLogs::default(),
        tombstones: BTreeMap::new(),
        overflow: IndexOverflow::default(),
        displaced_bytes: 0,
    };
    recovery.corruption.extend(outdated.err());
    recovery.adopt(&manifest)?;
    if trust == CheckpointTrustPolicy::Checkpoint {
        let checkpoint = match beside {
            Some(beside) => beside.finish(disk, names)?,
            // The checkpoint is only a cache, so errors while loading it are ignored.
            None => {
                Checkpoint::load(disk, names, segments.store, segments.hash_seed).ok().flatten()
            }
        };
        recovery.restore(names, checkpoint);
    }
    segments.resize_cache_for_memory_budget();
    let explain = |error| if needs_new_seed { explain_failed_upgrade(error) } else { error };
    recovery.replay_all(progress).map_err(explain)?;
    if options.writers == ConcurrentWriters::Allowed {
        snapshot::check_keyspaces_unchanged(disk, names, &manifest)?;
    }
    let conversion = (manifest.origin == StoreOrigin::Kvs1Converting).then_some(kvs1_logs);
    let recovered = recovery.finish(conversion)?;
    if repairs_files && version.is_some_and(|version| version < MANIFEST_VERSION) {
        segments.upgrade_manifest()?;
    }
    Ok(recovered)
}

/// Adds to a corruption error that the store still has its old format. Replacing the hash seed
/// reads every key, so it can find corruption that did not keep the previous release from starting.
fn explain_failed_upgrade(mut error: Error) -> Error {
    if let Error::Corrupt { detail, .. } = &mut error {
        detail.push_str(" (the store was not upgraded, so the previous release may still open it)");
    }
    error
}

/// Creates the manifest of a new store.
fn first_manifest(
    options: &Options,
    names: &StorePaths,
    files: &[String],
    kvs1_logs: &[kvs1::Kvs1Log],
    on_corruption: CorruptionPolicy,
) -> Result<Manifest> {
    for file in files.iter().filter(|file| names.parse_file_number(file).is_some()) {
        // In the `logs` folder, a numbered file may be a KVS1 log instead of a segment.
        if !names.may_have_kvs1_logs() || is_segment(&*options.disk, &names.folder().join(file))? {
            let detail = "the manifest is missing while segments are there: it was lost, or a copy to this \
                          directory was interrupted";
            return Err(Error::corrupt(&names.manifest_path(), 0, detail));
        }
    }
    if options.create == Create::Never && kvs1_logs.is_empty() {
        return Err(Error::NoStore { path: names.directory().to_owned() });
    }
    // Segment numbering starts above every number already in use, including those of foreign files.
    let newest = files.iter().filter_map(|file| names.parse_file_number(file)).max().unwrap_or(0);
    let converting = !kvs1_logs.is_empty();
    let manifest = Manifest {
        has_compression: false,
        store: options.disk.random(),
        hash_seed: options.hash_seed.map_or_else(|| options.disk.random(), |seed| seed.0),
        next_segment: SegmentId(newest + 1),
        next_sequence: Sequence(1),
        origin: if converting { StoreOrigin::Kvs1Converting } else { StoreOrigin::Native },
        clock: ClockRecord { time: options.disk.wall_clock(), deviation: 0 },
        segments: Vec::new(),
        keyspaces: Catalog::default(),
    };
    if repairs_files(options, on_corruption) {
        manifest.save(&*options.disk, names)?;
    }
    Ok(manifest)
}

/// The state of a recovery in progress.
struct Recovery<'a> {
    options: &'a Options,
    on_corruption: CorruptionPolicy,
    segments: Arc<Segments>,
    keyspaces: Keyspaces,
    /// Checkpointed records whose keyspace was later cleared or dropped; see
    /// [`RecoveredStore::abandoned`].
    abandoned: Vec<Location>,
    /// The metadata that the checkpoint stores for each segment.
    checkpoint: HashMap<SegmentId, CheckpointedSegment>,
    /// Segments that are sealed according to the manifest.
    sealed: HashSet<SegmentId>,
    corruption: Vec<Error>,
    report: RecoveryReport,
    newest: Sequence,
    /// The highest sequence number that the checkpoint covers.
    checkpointed: Option<Sequence>,
    /// The segment and sequence number of the last log record replayed.
    last_in_log: Option<(SegmentId, Sequence)>,
    replicated: ReplayedLogs,
    /// The offsets of the tombstones currently in the index, by segment. Tombstones stay indexed
    /// during replay so that they shadow older records that are read later. Their keys are not
    /// stored here, because that could take several times as much memory as the index.
    tombstones: BTreeMap<SegmentId, Vec<u32>>,
    overflow: IndexOverflow,
    /// Memory used by displaced index entries that have not been verified yet, in bytes. An entry
    /// is displaced when replay replaces it without reading its record.
    displaced_bytes: u64,
}

impl Recovery<'_> {
    /// Returns the error, or records it and continues if recovery is set to skip corruption.
    fn handle_corruption(&mut self, error: Error) -> Result<()> {
        if self.on_corruption == CorruptionPolicy::Refuse {
            return Err(error);
        }
        self.corruption.push(error);
        Ok(())
    }

    fn adopt(&mut self, manifest: &Manifest) -> Result<()> {
        let mut dictionaries = HashMap::new();
        for entry in &manifest.segments {
            let mut entry = *entry;
            if entry.state == SegmentState::Sealed {
                self.sealed.insert(entry.id);
            }
            if self.on_corruption == CorruptionPolicy::Skip {
                // Treat the segment as sealed so that it is opened read-only, because this mode
                // must not modify any file.
                entry.state = SegmentState::Sealed;
            }
            let adopted = self.segments.open_existing(&entry, self.options);
            let checked = adopted.and_then(|segment| {
                let file = segment.file();
                let length = file.length().min(HEADER_LENGTH) as usize;
                let header = file.read_copy(0, length);
                let header = header.map_err(|error| segment.map_read_error(0, error))?;
                check_header(&header, &segment.path, self.segments.store, &entry)
            });
            if let Err(error) = checked {
                self.handle_corruption(error)?;
            }
            if manifest.has_compression
                && entry.role == SegmentRole::Survivors
                && let Some(segment) = self.segments.get_by_id(entry.id)
                && let Err(error) = Dictionary::load(&segment, &mut dictionaries)
            {
                self.handle_corruption(error)?;
            }
        }
        Ok(())
    }

    /// Fills the index from the checkpoint. If the checkpoint or a key that it requires cannot be
    /// read, the index stays empty, so that the whole log is replayed.
    fn restore(&mut self, names: &StorePaths, checkpoint: Option<Checkpoint>) {
        let Some(checkpoint) = checkpoint else { return };
        if checkpoint.removals > self.segments.with_catalog(Catalog::range_removal_count) {
            // The checkpoint is newer than this manifest, so it cannot be used.
            return;
        }
        let place = |segment: &Arc<Segment>| {
            // Compaction may have truncated a sealed segment since the checkpoint was written.
            let end = if segment.is_sealed() { segment.synced_offset() } else { u64::MAX };
            (segment.id, (segment.slot, end))
        };
        let known: HashMap<_, _> = self.segments.all().iter().map(place).collect();
        let path = names.checkpoint_path();
        let place = |id| known.get(&id).copied();
        let indexes = (&self.keyspaces, self.segments.hash_seed);
        let mut unhashed = Vec::new();
        let restored = checkpoint.restore(indexes, place, &path, &mut unhashed);
        let restored = restored.and_then(|abandoned| {
            for record in &checkpoint.segments {
                let Some(segment) = self.segments.get_by_id(record.id) else { continue };
                // The index restored from the checkpoint already points to this segment's synced
                // records. Make them readable now, because another segment may be replayed first.
                let synced = record.synced.min(known[&record.id].1);
                segment.set_end_offset(synced.max(HEADER_LENGTH).min(segment.file().length()));
            }
            for (keyspace, locations, displaced) in unhashed {
                self.rehash(keyspace, locations, displaced)?;
            }
            Ok([abandoned, self.remove_ranges(&checkpoint)?].concat())
        });
        match restored {
            Ok(abandoned) => self.abandoned = abandoned,
            Err(_) => {
                self.keyspaces = self.segments.with_catalog(Keyspaces::new);
                // The checkpoint passed its checksums, so it still proves what was synced. Without
                // that, replay could truncate a corrupt record as if it were a torn write.
                for record in &checkpoint.segments {
                    let Some(segment) = self.segments.get_by_id(record.id) else { continue };
                    segment.set_synced_offset(record.synced.min(known[&record.id].1));
                }
                return;
            }
        }
        self.displaced_bytes = self.keyspaces.backlog.bytes.load(Ordering::Relaxed);
        self.report.keys_from_checkpoint = self.keyspaces.len();
        let checkpointed = Sequence(checkpoint.next_sequence.0.saturating_sub(1));
        self.checkpointed = Some(checkpointed);
        self.newest = self.newest.max(checkpointed);
        for mut record in checkpoint.segments {
            let Some(segment) = self.segments.get_by_id(record.id) else { continue };
            let (_, end) = known[&record.id];
            (record.covered, record.synced) = (record.covered.min(end), record.synced.min(end));
            if checkpoint.has_obsolete_tags {
                // Rehashing counts as a replay, so that a new checkpoint becomes due.
                self.report.bytes_replayed += record.covered.saturating_sub(HEADER_LENGTH);
            }
            segment.add_usage(&record.usage);
            if record.usage.is_referenced {
                self.segments.mark_referenced(&segment);
            }
            segment.set_replay_start(record.replay_start());
            self.checkpoint.insert(record.id, record);
        }
    }

    /// Fills a hash index by reading the key at each location, in the order of the files.
    fn rehash(
        &self,
        keyspace: KeyspaceNumber,
        mut locations: Vec<Location>,
        displaced: Vec<DisplacedEntry>,
    ) -> Result<()> {
        for DisplacedEntry { entry, by } in displaced {
            let guard = pin();
            let records = LogKeyReader { segments: &self.segments, guard: &guard };
            let location = entry.location();
            let index = self.keyspaces.get(keyspace, &guard).map(|it| &it.index);
            if records.with_key(location, |key| *key != *by)? {
                // The two keys only shared their old tag, so the record is still live.
                locations.push(location);
            } else if let Some(KeyIndex::Hashed(index)) = index {
                let hash = KeyHash::for_key(self.segments.hash_seed, &by);
                let backlog = &self.keyspaces.backlog.bytes;
                index.writer().save_displaced_entry(hash, &by, location, backlog);
            }
        }
        locations.sort_unstable();
        locations.dedup();
        for location in locations {
            // Pin for each key, so that the arrays that the tables outgrow can be freed.
            let guard = pin();
            let records = LogKeyReader { segments: &self.segments, guard: &guard };
            let seed = self.segments.hash_seed;
            let hash = records.with_key(location, |key| KeyHash::for_key(seed, key))?;
            let index = self.keyspaces.get(keyspace, &guard).map(|it| &it.index);
            if let Some(KeyIndex::Hashed(index)) = index {
                index.writer().insert(hash, location);
            }
        }
        Ok(())
    }

    /// Reapplies the range removals made after the checkpoint. Returns the locations of the removed
    /// records, but only of those that the checkpoint covers. The other records are accounted for
    /// when the log is replayed.
    fn remove_ranges(&self, checkpoint: &Checkpoint) -> Result<Vec<Location>> {
        let guard = pin();
        let records = LogKeyReader { segments: &self.segments, guard: &guard };
        let covered: HashMap<_, _> =
            checkpoint.segments.iter().map(|record| (record.id, record.covered)).collect();
        let is_covered = |location: &Location| {
            let segment = self.segments.get(*location, &guard);
            let covered = segment.and_then(|segment| covered.get(&segment.id));
            covered.is_some_and(|covered| location.offset() < *covered)
        };
        let mut removed = Vec::new();
        for keyspace in self.keyspaces.all() {
            removed.extend(keyspace.replay_range_removals(checkpoint.removals, &records)?);
        }
        removed.retain(is_covered);
        Ok(removed)
    }

    /// Returns whether the last record in `segment` has the highest known sequence number. If it
    /// does not, later records were lost in a power failure.
    fn ends_log(&self, segment: &Segment) -> Result<bool> {
        match self.last_in_log {
            Some((id, last)) if id == segment.id => Ok(last == self.newest),
            // Every record that the checkpoint covers was synced before the checkpoint was written.
            _ if self.checkpointed == Some(self.newest) => Ok(true),
            _ => match replay::last_sequence(segment, segment.end_offset()) {
                Err(error) if error.is_corruption() => Ok(false),
                last => Ok(last? == Some(self.newest)),
            },
        }
    }

    fn finish(mut self, conversion: Option<Vec<kvs1::Kvs1Log>>) -> Result<RecoveredStore> {
        let rest = self.replicated.take_committed_entries();
        self.replay_entries(&rest)?;
        // Verifying the index entries that were replaced during recovery may require reading the
        // whole log. If the log does not fit in memory, the maintenance thread verifies them after
        // the store has opened.
        let verifies_later = self.segments.memory.is_exceeded()
            && self.options.maintenance == crate::Maintenance::Background
            && repairs_files(self.options, self.on_corruption);
        if !verifies_later {
            self.verify_displaced_entries()?;
        }
        self.remove_tombstones()?;
        self.segments.set_next_sequence(self.newest.next());
        let (replicas, missing) = std::mem::take(&mut self.replicated).finish();
        self.segments.set_applied_sequence(replicas.applied_sequence(self.newest));
        if let Some(missing) = missing {
            self.handle_corruption(missing)?;
        }
        for segment in self.segments.all() {
            segment.set_applied_offset(replicas.applied_end_offset(&segment));
            let covered = self.checkpoint.get(&segment.id).map_or(HEADER_LENGTH, |it| it.covered);
            self.report.bytes_replayed += segment.end_offset().saturating_sub(covered);
        }
        let mut active = None;
        let mut filled = Vec::new();
        let mut unused = Vec::new();
        for segment in self.segments.all() {
            if segment.is_sealed() || self.options.access == StoreAccess::ReadOnly {
                continue;
            }
            match (segment.role, segment.total_record_bytes()) {
                (SegmentRole::Log, _) if active.is_none() => active = Some(segment),
                (_, 0) => unused.push(segment),
                (SegmentRole::Survivors, _) => filled.push(segment),
                (SegmentRole::Log, _) => filled.extend(active.replace(segment)),
            }
        }
        if self.on_corruption == CorruptionPolicy::Refuse
            && let Some(last) = active.take_if(|segment| segment.total_record_bytes() > 0)
        {
            if self.ends_log(&last)? {
                active = Some(last);
            } else {
                // Seal this segment, so that the gap in sequence numbers before the next one is not
                // mistaken for lost records.
                last.set_synced_offset(last.end_offset());
                self.segments.seal(&[last])?;
            }
        }
        let mut prepared = None;
        if !unused.is_empty() && self.on_corruption == CorruptionPolicy::Refuse {
            let is_next = |next: &Segment| active.as_ref().is_none_or(|it| it.id < next.id);
            match self.segments.retire(&unused) {
                // Keep the empty segments instead of failing, because reads and removals must work
                // even on a full disk.
                Err(error @ Error::DiskFull { .. }) => {
                    for segment in unused {
                        match segment.role {
                            SegmentRole::Survivors => filled.push(segment),
                            SegmentRole::Log if prepared.is_none() && is_next(&segment) => {
                                prepared = Some(segment);
                            }
                            SegmentRole::Log => return Err(error),
                        }
                    }
                }
                retired => retired?,
            }
        }
        Ok(RecoveredStore {
            segments: self.segments,
            prepared,
            keyspaces: self.keyspaces,
            abandoned: self.abandoned,
            replicas,
            active,
            filled,
            corruption: self.corruption,
            conversion,
            report: self.report,
        })
    }
}

#[cfg(test)]
mod tests;
