//! All data of one moment, read from a snapshot of the store while clients write. `SAVE`, replicas and
//! backups get their keys here.

use std::io::{self, Write};
use std::ops::RangeInclusive;

use aryavarth::{Error, Keyspace, KvStore, Sequence};
use aryavarth_diagnostics::rdb_header::Header;
use aryavarth_keyspace::error::CommandError;
use aryavarth_keyspace::write_lock::WriteLock;
use aryavarth_resp::Command;
use aryavarth_topology::Database;
use aryavarth_types::catalog;
use aryavarth_types::dump::{ALL_SLOTS, Key, Reader};
use aryavarth_types::rdb::{Format, RdbWriter};
use aryavarth_types::types::is_module;
use aryavarth_write_path::{Locked, QueueIds};

use super::store_copy::{StoreCopy, same_keyspace};
use crate::server::Server;
use crate::version::REDIS_VERSION;

const LOADING: CommandError =
    CommandError::text("the server is loading, so its data is incomplete");

pub(crate) struct Dump {
    reader: Reader,
    /// `SWAPDB` changes these pairs later.
    pub databases: Vec<(Database, Keyspace)>,
    pub catalog: Vec<catalog::Entry>,
    /// The last write that the dump has.
    pub sequence: Sequence,
    /// The mark of its RDB file.
    pub header: Header,
    /// What the reader reads with [`Basis::Copy`].
    copy: Option<KvStore>,
}

/// What a dump reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Basis {
    /// Costs nothing at first, but ends if it takes too long or too much is written meanwhile.
    Snapshot,
    /// A [copy of the store](super::store_copy), which has no such limits.
    Copy,
}

/// Whether a dump has failed because its snapshot exceeded a limit.
pub(crate) fn has_snapshot_ended(error: &io::Error) -> bool {
    matches!(error.get_ref().and_then(|it| it.downcast_ref()), Some(Error::SnapshotEnded))
}

/// What [`Dump::write_rdb`] has written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Written {
    pub keys: u64,
    /// Number of fields whose deadline the format cannot represent.
    pub lost_field_deadlines: u64,
    /// Number of streams whose idempotent producers it cannot represent.
    pub lost_producers: u64,
}

/// Counts of what not every Redis can keep.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Survey {
    /// Hash fields with a deadline.
    pub field_deadlines: u64,
    pub module_values: u64,
    /// Streams with idempotent producers.
    pub producers: u64,
}

impl Dump {
    /// The present moment of the keys of some queues, with all acknowledged writes, and what `observe`
    /// returns at that moment. Writers wait until those in flight are committed.
    ///
    /// # Errors
    /// While the server loads, or if a shard has pending writes and no majority.
    pub fn begin<T>(
        server: &Server,
        queue_ids: QueueIds,
        observe: impl FnOnce() -> T,
    ) -> io::Result<(Dump, T)> {
        let take = || {
            let _lock = WriteLock::take(&server.data, queue_ids, Locked::All)?;
            if server.loading.is_active() {
                return Err(LOADING);
            }
            // First, as it may switch on the feed, which gets all later changes of the libraries.
            let observed = observe();
            let keyspace =
                |database| (database, server.data.databases().keyspace(database).clone());
            let sequence = server.data.last_version();
            let dump = Dump {
                sequence,
                header: Header::new(server.data.store_id(), sequence),
                reader: server.data.begin_dump()?,
                databases: server.data.databases().all().map(keyspace).collect(),
                catalog: server.catalog.for_snapshot(&server.data, &server.primary)?,
                copy: None,
            };
            Ok((dump, observed))
        };
        take().map_err(|error| io::Error::other(error.to_string()))
    }

    /// As [`begin`](Dump::begin). With [`Basis::Copy`], writers also wait until the files are linked.
    pub fn begin_on<T>(
        server: &Server,
        queue_ids: QueueIds,
        basis: Basis,
        observe: impl FnOnce() -> T,
    ) -> io::Result<(Dump, T)> {
        if basis == Basis::Snapshot {
            return Dump::begin(server, queue_ids, observe);
        }
        let copy = StoreCopy::reserve(&server.data);
        let link = || (observe(), copy.link(&server.data));
        let (mut dump, (observed, linked)) = Dump::begin(server, queue_ids, link)?;
        linked.map_err(io::Error::other)?;
        let copy = copy.open()?;
        for (_, keyspace) in &mut dump.databases {
            *keyspace = same_keyspace(&copy, keyspace)?;
        }
        dump.reader = Reader::new(&copy).map_err(io::Error::other)?;
        dump.copy = Some(copy);
        Ok((dump, observed))
    }

    /// Calls `add` with the commands that create the keys of these slots. Returns the number of keys.
    pub fn commands(
        &self,
        slots: RangeInclusive<u16>,
        add: &mut dyn FnMut(Database, Command) -> io::Result<()>,
    ) -> io::Result<u64> {
        let mut keys = 0;
        for (database, keyspace) in &self.databases {
            for key in self.keys(keyspace, slots.clone()) {
                key?.commands(&mut |command| add(*database, command))?;
                keys += 1;
            }
        }
        Ok(keys)
    }

    /// Each key of clients in these slots, once.
    pub fn keys<'d>(
        &'d self,
        keyspace: &Keyspace,
        slots: RangeInclusive<u16>,
    ) -> impl Iterator<Item = io::Result<Key<'d>>> + use<'d> {
        self.reader.keys(keyspace, slots)
    }

    /// Reads all keys, and calls `proceed` before each.
    pub fn survey(&self, mut proceed: impl FnMut() -> io::Result<()>) -> io::Result<Survey> {
        let mut survey = Survey::default();
        for entry in self.databases.iter().flat_map(|(_, it)| self.reader.entries(it)) {
            proceed()?;
            let entry = entry?;
            survey.field_deadlines += self.reader.field_deadlines(&entry)?;
            survey.producers += u64::from(self.reader.has_producers(&entry)?);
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
    ) -> io::Result<Written> {
        let (name, mark) = self.header.setting();
        let own = [("redis-ver", REDIS_VERSION), ("redis-bits", "64"), (name, &mark)];
        let settings = [&own, settings].concat();
        let mut writer = RdbWriter::begin(to, format, &settings)?;
        let mut keys = 0;
        writer.catalog(&self.catalog)?;
        for (database, keyspace) in &self.databases {
            for (number, key) in self.keys(keyspace, ALL_SLOTS).enumerate() {
                // The reader may have fewer databases, so empty ones are left out.
                if number == 0 {
                    writer.database(database.0.into(), self.reader.count(keyspace)?)?;
                }
                writer.key(&key?)?;
                keys += 1;
            }
        }
        let lost_field_deadlines = writer.lost_field_deadlines();
        let lost_producers = writer.lost_producers();
        writer.finish()?;
        Ok(Written { keys, lost_field_deadlines, lost_producers })
    }
}
