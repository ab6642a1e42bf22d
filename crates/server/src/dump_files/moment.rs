//! All databases at one moment, read from a snapshot of the store while clients write.

use std::io;
use std::sync::Arc;

use aryavarth::{Keyspace, Snapshot, UnixMillis};
use aryavarth_topology::reserved::is_reserved;
use aryavarth_topology::{Database, is_root};

use crate::clients::memory::Charge;
use crate::data::collections::MALFORMED;
use crate::data::context::Value;
use crate::error::{CommandError, NO_MEMORY};
use crate::scripting::functions::Libraries;
use crate::server::Server;
use crate::server::write_lock::WriteLock;
use crate::value::chunks::Chunks;
use crate::value::elements::{CollectionId, Element};
use crate::value::rdb::{self, Object};
use crate::value::types::{self, ValueType};
use crate::write_path::{Locked, QueueIds};

/// The data of a single or replicated server.
pub(crate) struct Moment<'s> {
    server: &'s Server,
    snapshot: Snapshot,
    /// By the clock of the store.
    now: UnixMillis,
    /// `SWAPDB` changes these pairs later.
    pub databases: Vec<(Database, &'s Keyspace)>,
    pub libraries: Arc<Libraries>,
}

/// A value as `DUMP` returns it.
pub(crate) struct Dumped {
    pub payload: Vec<u8>,
    /// A time of day in milliseconds.
    pub expires_at: Option<u64>,
}

impl<'s> Moment<'s> {
    /// The present moment, with all acknowledged writes. Writers wait until those in flight are committed.
    pub fn now(server: &'s Server) -> io::Result<Moment<'s>> {
        Ok(Moment::of(server, server.write_queues.queue_ids(), || ())?.0)
    }

    /// The present moment of the keys of some queues, and what `observe` returns at that moment.
    pub fn of<T>(
        server: &'s Server,
        queue_ids: QueueIds,
        observe: impl FnOnce() -> T,
    ) -> io::Result<(Moment<'s>, T)> {
        let take = || {
            let databases = server.databases.all().map(|it| (it, server.databases.keyspace(it)));
            Ok((server.store.snapshot()?, databases.collect(), observe()))
        };
        let libraries = server.functions.libraries(server).map_err(refused)?;
        let taken = WriteLock::take(server, queue_ids, Locked::All).and_then(|_lock| take());
        let (snapshot, databases, observed) = taken.map_err(refused)?;
        Ok((Moment { server, snapshot, now: server.store.now(), databases, libraries }, observed))
    }

    /// About how many keys there are.
    pub fn count(&self, keyspace: &Keyspace) -> io::Result<u64> {
        self.snapshot.len(keyspace).map_err(io::Error::other)
    }

    /// Each key of clients once.
    pub fn keys(&self, keyspace: &Keyspace) -> impl Iterator<Item = io::Result<Vec<u8>>> {
        let keys = self.snapshot.iter(keyspace).keys().map(|key| key.map_err(io::Error::other));
        keys.filter(|key| !key.as_ref().is_ok_and(|key| is_reserved(key)))
    }

    /// The value of a key. `None` if all its fields had expired.
    pub fn dump(&self, keyspace: &Keyspace, key: &[u8]) -> io::Result<Option<Dumped>> {
        let found = self.snapshot.read_entry(keyspace, key, Value::of).map_err(io::Error::other)?;
        let Some(Value { bytes, tag, expires_at }) = found else { return Ok(None) };
        let deadline = types::key_deadline(tag, &bytes, expires_at);
        let mut charge = self.server.charge();
        let object = match ValueType::of(tag).filter(|_| is_root(tag)) {
            Some(value_type) => {
                let bytes = self.gather(value_type, &bytes, &mut charge)?;
                types::unpack(value_type.tag(), &bytes)
            }
            None => types::unpack(tag, &bytes),
        };
        let mut object = object.ok_or_else(|| refused(MALFORMED))?;
        if let Object::Hash(fields) = &mut object {
            fields.retain(|field| field.expires_at.is_none_or(|at| at > self.now.0));
            if fields.is_empty() {
                return Ok(None);
            }
        }
        let expires_at = deadline.map(|at| self.server.store.clock().time_of_day(at).0);
        Ok(Some(Dumped { payload: rdb::encode(&object), expires_at }))
    }

    /// Packs the elements of a large collection into one value.
    fn gather(
        &self,
        value_type: ValueType,
        root: &[u8],
        charge: &mut Charge<'_>,
    ) -> io::Result<Vec<u8>> {
        let place = CollectionId::of_root(root).zip(types::main_parts(value_type));
        let (id, parts) = place.ok_or_else(|| refused(MALFORMED))?;
        let mut take = |bytes| charge.take(bytes).then_some(()).ok_or_else(|| refused(NO_MEMORY));
        let mut elements = Vec::new();
        for entry in self.snapshot.range(self.server.databases.elements(), id.range(parts)) {
            let entry = entry.map_err(io::Error::other)?;
            take(size_of::<Element>() + entry.key.len() + entry.value.len())?;
            elements.push(Element { key: entry.key, value: entry.value });
        }
        if value_type == ValueType::String {
            // Most chunks may be missing.
            let last = elements.last().cloned().and_then(Chunks::ending_with);
            take(last.map_or(0, |chunks| chunks.length()))?;
        }
        types::gather(value_type, &mut elements.into_iter()).ok_or_else(|| refused(MALFORMED))
    }
}

fn refused(error: CommandError) -> io::Error {
    io::Error::other(error.to_string())
}
