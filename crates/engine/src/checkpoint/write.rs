//! Takes a checkpoint: copies the indexes to a temporary file, syncs the log, and renames the file
//! into place.

use std::sync::atomic::Ordering;

use super::covered::CoveredSegments;
use super::leaves::OrderedIndexSnapshot;
use super::writer::CheckpointWriter;
use super::{Checkpointer, HEADER_LENGTH, REMOVALS, displaced};
use crate::compaction::CompactionWriter;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Sequence};
use crate::index::{Index, TableNumber};
use crate::keyspaces::key_index::KeyIndex;
use crate::names::{CHECKPOINT_MAGIC, CHECKPOINT_VERSION, temporary_path_for};
use crate::throttle::Throttle;

/// The write rate of a background checkpoint is limited to the compaction budget divided by this
/// value.
const SHARE_OF_BUDGET: u64 = 4;

impl Checkpointer {
    /// Writes a new checkpoint at full speed.
    ///
    /// # Errors
    /// Returns [`Error::Io`] or [`Error::DiskFull`] if the file cannot be written. The previous
    /// checkpoint remains valid.
    pub fn write(&self) -> Result<()> {
        let mut survivors = self.maintenance.lock();
        self.write_throttled(&mut survivors, self.throttle(u64::MAX))
    }

    /// Writes a checkpoint like [`write`](Checkpointer::write), but throttled so that commits do
    /// not have to wait for the disk.
    pub fn write_in_background(&self) -> Result<()> {
        self.write_with_lock_held(&mut self.maintenance.lock())
    }

    /// Writes a checkpoint like [`write_in_background`](Checkpointer::write_in_background), for a
    /// caller that already holds the maintenance lock. All records that the caller has copied must
    /// have been applied to the index.
    pub fn write_with_lock_held(&self, writer: &mut CompactionWriter) -> Result<()> {
        let budget = self.options.compaction_budget / SHARE_OF_BUDGET;
        self.write_throttled(writer, self.throttle(budget.max(1)).with_cpu_yielding(1.0))
    }

    /// Writes a checkpoint like
    /// [`write_with_lock_held`](Checkpointer::write_with_lock_held), at the rate that
    /// `throttle` allows.
    pub fn write_throttled(
        &self,
        survivors: &mut CompactionWriter,
        throttle: Throttle<'_>,
    ) -> Result<()> {
        self.contents.segments.fence.check()?;
        let appended = self.log_end.total_bytes_written();
        let outcome = self.write_whole(survivors, throttle);
        let next = match &outcome {
            Ok(()) => appended,
            Err(_) => {
                // Remove the partial file, because other writes may need the disk space.
                let _ =
                    self.contents.segments.disk.remove(&temporary_path_for(
                        &self.contents.segments.names.checkpoint_path(),
                    ));
                // Delay the retry until the log has grown by another quarter of the checkpoint
                // interval.
                appended.saturating_sub(self.options.checkpoint_interval / 4 * 3)
            }
        };
        self.begun_at.fetch_max(next, Ordering::Relaxed);
        self.replayed.store(0, Ordering::Relaxed);
        outcome
    }

    fn write_whole(
        &self,
        survivors: &mut CompactionWriter,
        mut throttle: Throttle<'_>,
    ) -> Result<()> {
        let segments = &*self.contents.segments;
        let mut covered = CoveredSegments::capture(self);
        while self.maintenance.abandoned.has_pending() {
            // Count abandoned records as stale first. Otherwise, their bytes would be unaccounted
            // for after a restart.
            self.maintenance.abandoned.add_to_stale_byte_counts();
            covered = CoveredSegments::capture(self);
        }
        let next_sequence = segments.next_sequence();
        let disk = &*segments.disk;
        let names = &segments.names;
        let path = temporary_path_for(&names.checkpoint_path());
        let _ = disk.remove(&path);
        let copies: Vec<_> = covered
            .keyspaces
            .iter()
            .map(|(it, _)| OrderedIndexSnapshot::for_keyspace(it))
            .collect();
        let ordered: u64 = copies.iter().flatten().map(OrderedIndexSnapshot::length).sum();
        let tables: u64 =
            covered.keyspaces.iter().map(|(it, _)| it.index.partitions().count() as u64).sum();
        let most = (self.contents.keyspaces.len() + (1 << 16)) * 16
            + (1 << 20) * 4
            + tables * 16
            + ordered
            + self.contents.keyspaces.backlog.max_bytes(segments);
        let mut out = CheckpointWriter::create(disk, &path, most)?;
        let mut header = Vec::with_capacity(HEADER_LENGTH);
        header.extend_from_slice(&CHECKPOINT_MAGIC);
        header.extend_from_slice(&CHECKPOINT_VERSION.to_le_bytes());
        header.extend_from_slice(&(TableNumber::COUNT as u32).to_le_bytes());
        header.extend_from_slice(&(segments.store ^ segments.hash_seed.0).to_le_bytes());
        header.extend_from_slice(&next_sequence.0.to_le_bytes());
        out.put(&header)?;
        let mut displaced = Vec::new();
        for ((keyspace, removed), copy) in covered.keyspaces.iter().zip(copies) {
            let tables = match &keyspace.index {
                KeyIndex::Hashed(index) => index.tables().len(),
                KeyIndex::Ordered(_) => 0,
            };
            if keyspace.number != KeyspaceNumber::DEFAULT {
                out.put_keyspace_header(keyspace.number.0.into(), tables, removed.0)?;
            }
            match (&keyspace.index, copy) {
                (KeyIndex::Hashed(index), _) => {
                    let out = (&mut out, &mut displaced);
                    put_tables(out, &covered, keyspace.number, index, &mut throttle)?;
                }
                (KeyIndex::Ordered(_), copy) => {
                    copy.into_iter().try_for_each(|copy| copy.write(&mut out, &mut throttle))?;
                }
            }
            if keyspace.number == KeyspaceNumber::DEFAULT && *removed > Sequence(0) {
                out.put_keyspace_header(KeyspaceNumber::DEFAULT.0.into(), 0, removed.0)?;
            }
        }
        if covered.removals > 0 {
            out.put_keyspace_header(REMOVALS, 0, covered.removals)?;
        }
        if !displaced.is_empty() {
            out.put_displaced_entries(&displaced)?;
        }
        // The records must be durable before the checkpoint that refers to them.
        self.syncer.sync()?;
        survivors.sync(segments)?;
        let records = covered.segment_metadata();
        out.put_segments(&header, &records)?;
        let length = out.finish()?;
        if segments.clock.is_ahead_of_manifest() {
            // The checkpoint omits expired keys, so persist the clock to ensure that they still
            // count as expired after a crash.
            segments.save_manifest()?;
        }
        disk.rename(&path, &names.checkpoint_path()).map_err(|e| Error::io("rename", &path, e))?;
        disk.sync_directory(names.folder()).map_err(|e| Error::io("sync", names.folder(), e))?;
        for record in records {
            if let Some(segment) = segments.get_by_id(record.id) {
                segment.set_replay_start(record.replay_start());
            }
        }
        self.bytes_written.fetch_add(length, Ordering::Relaxed);
        Ok(())
    }

    fn throttle(&self, budget: u64) -> Throttle<'_> {
        Throttle::new(&self.contents.segments, &self.signals, self.options.maintenance, budget)
    }
}

/// Writes the hash tables of an index to the checkpoint. Entries that writes have replaced without
/// reading their records are appended to `all_displaced` instead.
fn put_tables(
    (out, all_displaced): (&mut CheckpointWriter, &mut Vec<u8>),
    covered: &CoveredSegments<'_>,
    keyspace: KeyspaceNumber,
    index: &Index,
    throttle: &mut Throttle<'_>,
) -> Result<()> {
    let mut next_used = Some(TableNumber::FIRST);
    for table in index.tables() {
        if next_used != Some(table) {
            out.put_table(keyspace, table, &[])?;
            continue;
        }
        next_used = index.next_nonempty_table(table);
        let (entries, displaced) = covered.table_entries(index, table);
        displaced.iter().for_each(|it| displaced::encode(all_displaced, keyspace, it));
        out.put_table(keyspace, table, &entries)?;
        throttle.record_work(size_of_val(&entries[..]) as u64);
        if throttle.should_pause() {
            throttle.pause();
        }
    }
    Ok(())
}
