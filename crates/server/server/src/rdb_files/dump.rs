//! A point-in-time view of all data, read from a snapshot while clients continue to write. `SAVE`,
//! replicas and backups all read their keys through it.

use std::io::{self, Write};
use std::ops::RangeInclusive;

use aryavarth::{Error, Keyspace, KvStore, Sequence};
use aryavarth_base::heap::{BulkJob, run_unmetered};
use aryavarth_diagnostics::rdb_header::RdbOriginHeader;
use aryavarth_keyspace::error::CommandError;
use aryavarth_keyspace::write_lock::WriteLock;
use aryavarth_resp::Command;
use aryavarth_topology::Database;
use aryavarth_types::catalog;
use aryavarth_types::dump::{ALL_SLOTS, DumpReader, DumpedKey};
use aryavarth_types::rdb::{Format, RdbWriter};
use aryavarth_types::types::is_module;
use aryavarth_write_path::{LockedKeySet, QueueIds};

use super::store_copy::{StoreCopy, corresponding_keyspace};
use crate::server::Server;
use crate::version::REDIS_VERSION;

const LOADING: CommandError =
    CommandError::text("the server is loading, so its data is incomplete");

pub(crate) struct Dump {
    /// The owner of the memory that reading the dump allocates.
    job: BulkJob,
    reader: DumpReader,
    /// The mapping from databases to keyspaces at the time of the dump, which a later `SWAPDB` may
    /// change.
    pub databases: Vec<(Database, Keyspace)>,
    pub catalog: Vec<catalog::CatalogEntry>,
    /// Sequence number of the last write included in the dump.
    pub sequence: Sequence,
    /// The header that identifies the store and its state in the RDB file.
    pub header: RdbOriginHeader,
    /// The copy of the store that is read with [`DumpSource::Copy`].
    copy: Option<KvStore>,
}

/// The source from which a dump reads its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DumpSource {
    /// A snapshot, which costs nothing to create. It is invalidated if it is kept for too long, or
    /// if too much is written while it exists.
    Snapshot,
    /// A [copy of the store](super::store_copy), which is not subject to a snapshot's time and size
    /// limits.
    Copy,
}

/// Returns whether a dump failed because its snapshot exceeded a limit.
pub(crate) fn is_snapshot_limit_error(error: &io::Error) -> bool {
    matches!(error.get_ref().and_then(|it| it.downcast_ref()), Some(Error::SnapshotEnded))
}

/// A summary of what [`Dump::write_rdb`] has written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RdbWriteSummary {
    pub keys: u64,
    /// Number of hash fields whose expiration the format cannot represent.
    pub lost_field_deadlines: u64,
    /// Number of streams whose idempotent producers the format cannot represent.
    pub lost_producers: u64,
}

/// Counts the uses of features that not every Redis version supports.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FeatureCounts {
    /// Number of hash fields that have an expiration time.
    pub field_deadlines: u64,
    pub module_values: u64,
    /// Number of streams that have idempotent producers.
    pub producers: u64,
}

impl Dump {
    /// Takes a snapshot that includes all acknowledged writes to the given queues, and calls
    /// `observe` atomically with it. New writes are blocked until those in flight have committed.
    ///
    /// # Errors
    /// Fails while the server is loading, or if a shard has pending writes and no quorum.
    pub fn begin<T>(
        server: &Server,
        job: BulkJob,
        queue_ids: QueueIds,
        observe: impl FnOnce() -> T,
    ) -> io::Result<(Dump, T)> {
        let take = || {
            let _lock = WriteLock::acquire(&server.data, queue_ids, LockedKeySet::All)?;
            if server.loading.is_active() {
                return Err(LOADING);
            }
            // Call `observe` before reading the catalog, because `observe` may enable the
            // replication feed. This order ensures that a function library change that is missing
            // from the dump reaches the feed.
            let observed = observe();
            let keyspace =
                |database| (database, server.data.databases().keyspace(database).clone());
            let sequence = server.data.last_sequence();
            let dump = Dump {
                job,
                sequence,
                header: RdbOriginHeader::new(server.data.store_id(), sequence),
                reader: server.data.begin_dump()?,
                databases: server.data.databases().all().map(keyspace).collect(),
                catalog: server.catalog.snapshot_entries(&server.data, &server.primary)?,
                copy: None,
            };
            Ok((dump, observed))
        };
        take().map_err(|error| io::Error::other(error.to_string()))
    }

    /// Like [`begin`](Dump::begin), but `basis` selects whether the dump reads from a snapshot or
    /// from a copy of the store. With [`DumpSource::Copy`], writes are also blocked while the
    /// store's files are hard-linked.
    pub fn begin_with_source<T>(
        server: &Server,
        job: BulkJob,
        queue_ids: QueueIds,
        basis: DumpSource,
        observe: impl FnOnce() -> T,
    ) -> io::Result<(Dump, T)> {
        if basis == DumpSource::Snapshot {
            return Dump::begin(server, job, queue_ids, observe);
        }
        let copy = StoreCopy::reserve_folder(&server.data);
        let link = || (observe(), copy.hard_link_files(&server.data));
        let (mut dump, (observed, linked)) = Dump::begin(server, job, queue_ids, link)?;
        linked.map_err(io::Error::other)?;
        let copy = copy.open()?;
        for (_, keyspace) in &mut dump.databases {
            *keyspace = corresponding_keyspace(&copy, keyspace)?;
        }
        dump.reader = DumpReader::new(&copy).map_err(io::Error::other)?;
        dump.copy = Some(copy);
        Ok((dump, observed))
    }

    /// Calls `add` with the commands that create the keys of these slots. Returns the number of
    /// keys.
    pub fn for_each_command(
        &self,
        slots: RangeInclusive<u16>,
        add: &mut dyn FnMut(Database, Command) -> io::Result<()>,
    ) -> io::Result<u64> {
        let mut step = self.job.begin_step();
        let mut keys = 0;
        for (database, keyspace) in &self.databases {
            for key in self.keys(keyspace, slots.clone()) {
                key?.emit_restore_commands(&mut |command| {
                    let added = add(*database, command);
                    step.advance();
                    added
                })?;
                keys += 1;
            }
        }
        Ok(keys)
    }

    /// Iterates over the user keys in `slots`, yielding each exactly once.
    pub fn keys<'d>(
        &'d self,
        keyspace: &Keyspace,
        slots: RangeInclusive<u16>,
    ) -> impl Iterator<Item = io::Result<DumpedKey<'d>>> + use<'d> {
        self.reader.keys(keyspace, slots)
    }

    /// Scans all keys to count the uses of version-dependent features. `proceed` is called before
    /// each key and can cancel the scan.
    pub fn count_features(
        &self,
        mut proceed: impl FnMut() -> io::Result<()>,
    ) -> io::Result<FeatureCounts> {
        let mut survey = FeatureCounts::default();
        for entry in self.databases.iter().flat_map(|(_, it)| self.reader.entries(it)) {
            proceed()?;
            let entry = entry?;
            survey.field_deadlines += self.reader.count_field_deadlines(&entry)?;
            survey.producers += u64::from(self.reader.has_idempotent_producers(&entry)?);
            survey.module_values += u64::from(is_module(entry.tag));
        }
        Ok(survey)
    }

    /// Writes the dump in the format of `dump.rdb`. The same arguments always give the same bytes.
    pub fn write_rdb(
        &self,
        to: impl Write,
        format: Format,
        settings: &[(&str, &str)],
    ) -> io::Result<RdbWriteSummary> {
        let (name, mark) = self.header.aux_field();
        let own = [("redis-ver", REDIS_VERSION), ("redis-bits", "64"), (name, &mark)];
        let settings = [&own, settings].concat();
        let mut step = self.job.begin_step();
        let mut writer =
            RdbWriter::begin(UnmeteredOutput(to), format, &settings)?.without_validation_pass();
        let mut keys = 0;
        writer.write_catalog(&self.catalog)?;
        for (database, keyspace) in &self.databases {
            for (number, key) in self.keys(keyspace, ALL_SLOTS).enumerate() {
                // Omit empty databases, because the server that loads the file may be configured
                // with fewer databases.
                if number == 0 {
                    writer.begin_database(
                        database.0.into(),
                        self.reader.approximate_key_count(keyspace)?,
                    )?;
                }
                writer.append_key(&key?)?;
                step.advance();
                keys += 1;
            }
        }
        let lost_field_deadlines = writer.dropped_field_expiry_count();
        let lost_producers = writer.dropped_producer_state_count();
        writer.finish()?;
        Ok(RdbWriteSummary { keys, lost_field_deadlines, lost_producers })
    }
}

/// An output whose allocations do not count towards a job. Buffers that it passes to another thread
/// would otherwise appear to accumulate while a large key is written.
struct UnmeteredOutput<W>(W);

impl<W: Write> Write for UnmeteredOutput<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        run_unmetered(|| self.0.write(bytes))
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        run_unmetered(|| self.0.write_all(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
