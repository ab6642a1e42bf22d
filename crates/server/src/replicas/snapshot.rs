//! All data of one moment, in the format of `dump.rdb`. The same moment always gives the same bytes.

use std::io::{self, Write};
use std::time::Duration;

use aryavarth::{Entry, Keyspace, Snapshot, UnixMillis, ValueTag};
use aryavarth_topology::reserved::is_reserved;
use aryavarth_topology::{Database, is_root};

use crate::clients::memory::Charge;
use crate::clock;
use crate::config::ReplicaFormat;
use crate::error::{CommandError, NO_MEMORY};
use crate::feed::records::{self, Payload};
use crate::feed::redis_6;
use crate::server::Server;
use crate::value::chunks::Chunks;
use crate::value::elements::{CollectionId, Element};
use crate::value::rdb::SnapshotWriter;
use crate::value::types::{self, ValueType};
use crate::version::REDIS_VERSION;

/// Time between two signs of life while a snapshot is measured.
const HEARTBEAT: Duration = Duration::from_secs(1);

pub(super) struct Moment {
    snapshot: Snapshot,
    now: UnixMillis,
    /// `SWAPDB` may exchange them later.
    keyspaces: Vec<(Database, Keyspace)>,
    /// As `FUNCTION DUMP` replies.
    libraries: Option<Vec<u8>>,
}

impl Moment {
    /// The caller must have locked all keys.
    pub fn take(server: &Server) -> Result<Moment, CommandError> {
        let keyspace = |database| (database, server.databases.keyspace(database).clone());
        Ok(Moment {
            snapshot: server.store.snapshot()?,
            now: server.store.now(),
            keyspaces: server.databases.all().map(keyspace).collect(),
            libraries: server.functions.for_snapshot(server)?,
        })
    }

    /// The number of bytes that [`write`](Moment::write) writes. Sends empty lines to `replica` meanwhile.
    pub fn measure(&self, server: &Server, replica: &mut impl Write) -> io::Result<u64> {
        let mut counter = Counter { bytes: 0, replica, last_beat: clock::monotonic() };
        self.write(server, &mut counter)?;
        Ok(counter.bytes)
    }

    /// Returns the number of keys.
    pub fn write(&self, server: &Server, to: impl Write) -> io::Result<u64> {
        let settings = [("redis-ver", REDIS_VERSION), ("redis-bits", "64")];
        let is_for_redis_6 = server.config.current().replica_format == ReplicaFormat::Redis6;
        let begin =
            if is_for_redis_6 { SnapshotWriter::begin_for_redis_6 } else { SnapshotWriter::begin };
        let (mut writer, mut keys) = (begin(to, &settings)?, 0);
        if let Some(libraries) = self.libraries.as_ref().filter(|_| !is_for_redis_6) {
            writer.libraries(libraries)?;
        }
        for (database, keyspace) in &self.keyspaces {
            let mut length = Some(self.snapshot.len(keyspace).map_err(io::Error::other)?);
            for entry in self.snapshot.iter(keyspace) {
                let Entry { key, value, tag, expires_at, .. } = entry.map_err(io::Error::other)?;
                if is_reserved(&key) {
                    continue;
                }
                let expires_at = expires_at.map(|at| server.store.clock().at_time_of_day(at));
                let deadline = types::key_deadline(tag, &value, expires_at);
                let mut charge = server.charge();
                let (tag, value) = match is_root(tag) {
                    true => self.gather(server, (tag, &value), &mut charge)?,
                    false => (tag, value),
                };
                let payload = records::payload(tag, &value, self.now).ok_or_else(malformed)?;
                let Payload::Dumped(payload) = payload else { continue };
                // A replica may have fewer databases, so empty ones are left out.
                if let Some(length) = length.take() {
                    writer.database(database.0.into(), length)?;
                }
                let deadline = deadline.map(|at| records::time_of_day(&server.store, at));
                let payload =
                    if is_for_redis_6 { redis_6::payload(&payload) } else { (&payload).into() };
                writer.entry(&key, &payload, deadline)?;
                keys += 1;
            }
        }
        writer.finish()?;
        Ok(keys)
    }

    /// The large collection with this root as one value.
    fn gather(
        &self,
        server: &Server,
        (tag, root): (ValueTag, &[u8]),
        charge: &mut Charge<'_>,
    ) -> io::Result<(ValueTag, Vec<u8>)> {
        let value_type = ValueType::of(tag).ok_or_else(malformed)?;
        let range = CollectionId::of_root(root).zip(types::main_parts(value_type));
        let range = range.map(|(id, parts)| id.range(parts)).ok_or_else(malformed)?;
        let mut take = |bytes| match charge.take(bytes) {
            true => Ok(()),
            false => Err(io::Error::other(NO_MEMORY.to_string())),
        };
        let mut elements = Vec::new();
        for entry in self.snapshot.range(server.databases.elements(), range) {
            let Entry { key, value, .. } = entry.map_err(io::Error::other)?;
            take(key.len() + value.len() + size_of::<Element>())?;
            elements.push(Element { key, value });
        }
        if value_type == ValueType::String {
            // Most chunks may be missing.
            let last = elements.last().cloned().and_then(Chunks::ending_with);
            take(last.map_or(0, |chunks| chunks.length()))?;
        }
        let bytes = types::gather(value_type, &mut elements.into_iter()).ok_or_else(malformed)?;
        Ok((value_type.tag(), bytes))
    }
}

fn malformed() -> io::Error {
    io::Error::other("a stored value is malformed, or a later release wrote it")
}

/// Counts bytes, and shows a replica that the server is alive.
struct Counter<'r, W> {
    bytes: u64,
    replica: &'r mut W,
    last_beat: Duration,
}

impl<W: Write> Write for Counter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len() as u64;
        let now = clock::monotonic();
        if now.saturating_sub(self.last_beat) >= HEARTBEAT {
            self.last_beat = now;
            self.replica.write_all(b"\n")?;
            self.replica.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
