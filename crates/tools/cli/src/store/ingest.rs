//! Pipelines batches of writes to a local store, a server or a cluster.

use std::sync::mpsc::{self, Receiver, Sender};

use aryavarth::{Keyspace, ValueTag, WriteBatch, WriteEffect};
use aryavarth_topology::{Database, ELEMENTS, Slot};
use aryavarth_types::blocks::{RecordSink, write_collection};
use aryavarth_types::catalog::{CatalogEntry, ConflictPolicy};
use aryavarth_types::elements::{CollectionId, ElementSink, ElementSplitStatus, MIN_SPLIT_LENGTH};
use aryavarth_types::types::{self, ValueSplitOutcome, ValueType, is_root};

use super::Directory;
use super::catalog::{self, AddEntryOutcome};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::formats::Operation;
use crate::remote::{ClusterIngest, RemoteIngest};

/// Maximum number of in-flight batches for a local store. A large window lets one sync cover many
/// batches.
const DIRECTORY_WINDOW: usize = 64;
/// Maximum number of batches in flight to a server, to hide the network latency.
const SERVER_WINDOW: usize = 4;
/// When importing a large collection directly into a store directory, a batch of its elements is
/// written once it reaches this many bytes.
const ELEMENT_BATCH_BYTES: u64 = 4 << 20;

/// A batch of writes.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    operations: Vec<Operation>,
    bytes: u64,
}

impl Batch {
    pub fn add(&mut self, operation: Operation) {
        self.bytes += (operation.key().len() + operation.value().len()) as u64;
        self.operations.push(operation);
    }

    pub fn len(&self) -> usize {
        self.operations.len()
    }

    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Returns the total size of the batch's keys and values, in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.bytes
    }

    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Converts this batch to an engine `WriteBatch`. The elements of large collections are written
    /// immediately, ahead of the batch.
    fn into_write_batch(self, directory: &Directory) -> aryavarth::Result<WriteBatch> {
        let mut batch = WriteBatch::new();
        for operation in self.operations {
            let (key, value, tag, expires_at) = match operation {
                Operation::Remove { key } => {
                    batch.remove(key);
                    continue;
                }
                Operation::Set { key, value, tag, expires_at } => (key, value, tag, expires_at),
            };
            let root = write_elements(directory, (&key, &value, tag), &mut batch)?;
            let (value, tag) = root.unwrap_or((value, tag));
            let (value, expires_at) = types::encode_record(tag, value, expires_at);
            batch.push(&key, WriteEffect::Set { value: &value, tag, expires_at });
        }
        Ok(batch)
    }
}

/// Splits a large collection into element records, writes them to a local store, and adds the
/// collection's metadata to `batch`.
///
/// Returns the value and tag that the caller must store at `key` to refer to the elements, or
/// `None` if the collection is not split.
fn write_elements(
    directory: &Directory,
    (key, value, tag): (&[u8], &[u8], ValueTag),
    batch: &mut WriteBatch,
) -> aryavarth::Result<Option<(Vec<u8>, ValueTag)>> {
    let Directory { store, keyspace, is_named, .. } = directory;
    // Do not split collections in an explicitly named keyspace, because the server does not manage
    // such keyspaces.
    if *is_named || value.len() < MIN_SPLIT_LENGTH || tag == ValueTag::PLAIN || is_root(tag) {
        return Ok(None);
    }
    let Some(value_type) = ValueType::from_record(tag, value) else { return Ok(None) };
    // Opening the elements keyspace fails if an application has its own keyspace with the same
    // name. The value is then stored as a single record.
    let elements = store.keyspace_with_number(ELEMENTS.number, ELEMENTS.name, Keyspace::ordered());
    let Ok(elements) = elements else { return Ok(None) };
    let id = CollectionId::new(Slot::for_key(key), fastrand::u64(..));
    let mut sink = DirectorySink { elements, pending: WriteBatch::new() };
    let mut scatter = |put: &mut ElementSink<'_>| {
        types::split_into_elements(tag, value, put)
            .unwrap_or(ValueSplitOutcome::new(ElementSplitStatus::No, None))
    };
    let Some(root) = write_collection(id, &mut scatter, &mut sink)? else { return Ok(None) };
    sink.elements.write(&sink.pending)?;
    let (element, owner) = id.encode_owner_record(keyspace.number(), key);
    batch.in_keyspace(ELEMENTS.number).set(element, owner);
    batch.in_keyspace(keyspace.number());
    Ok(Some((root, value_type.root_tag())))
}

/// Writes the records of a large collection directly to the store, in batches of a limited size.
struct DirectorySink {
    elements: Keyspace,
    pending: WriteBatch,
}

impl RecordSink for DirectorySink {
    type Error = aryavarth::Error;

    fn write(&mut self, key: &[u8], effect: WriteEffect<'_>) -> aryavarth::Result<()> {
        self.pending.push(key, effect);
        if self.pending.bytes() >= ELEMENT_BATCH_BYTES {
            self.elements.write(&self.pending)?;
            self.pending.clear();
        }
        Ok(())
    }
}

/// The result of a batch.
pub struct BatchOutcome {
    /// Number of records in the batch.
    pub records: u64,
    /// Total size of the batch's keys and values, in bytes.
    pub bytes: u64,
    /// On success, the individual records that the server rejected, in batch order. All others were
    /// stored.
    pub result: Result<Vec<RejectedRecord>>,
}

/// A record that the server rejected.
#[derive(Debug)]
pub struct RejectedRecord {
    /// Zero-based position of the record in its batch.
    pub before: u64,
    /// Whether the record's own key or value caused the rejection, so that other records can still
    /// succeed.
    pub is_unfit: bool,
    /// The error, which names the key and the reason.
    pub failure: Failure,
}

/// The destination of a bulk load. Batches are stored in the order in which they are submitted.
pub enum IngestTarget {
    Directory(DirectoryIngest),
    Server(Box<RemoteIngest>),
    Cluster(Box<ClusterIngest>),
}

pub struct DirectoryIngest {
    /// The open store, with its keyspace set to that of the selected database.
    directory: Directory,
    outcomes: (Sender<BatchOutcome>, Receiver<BatchOutcome>),
}

impl IngestTarget {
    pub fn for_directory(directory: Directory) -> IngestTarget {
        IngestTarget::Directory(DirectoryIngest { directory, outcomes: mpsc::channel() })
    }

    /// Returns the maximum number of batches that may be in flight.
    pub fn max_in_flight_batches(&self) -> usize {
        match self {
            IngestTarget::Directory(_) => DIRECTORY_WINDOW,
            IngestTarget::Server(_) => SERVER_WINDOW,
            IngestTarget::Cluster(_) => 1,
        }
    }

    /// Switches to another database. For a local store, this selects the keyspace that a server
    /// would use for it. No batch may be in flight.
    pub fn select(&mut self, database: u64) -> Result<()> {
        match self {
            IngestTarget::Server(server) => server.select(database),
            IngestTarget::Cluster(cluster) => cluster.select(database),
            IngestTarget::Directory(DirectoryIngest { directory, .. }) => {
                let database = u16::try_from(database).map(Database).map_err(|_| {
                    let text = format!("database {database}: the highest possible one is 65535");
                    Failure::new(Exit::Input, text)
                })?;
                if directory.is_named {
                    let text = "several databases cannot be copied into one keyspace: choose one with --db";
                    return Err(Failure::new(Exit::Usage, text));
                }
                let number = database.keyspace_number();
                let name = database.keyspace_name();
                let keyspace =
                    directory.store.keyspace_with_number(number, &name, Keyspace::hashed())?;
                directory.keyspace = keyspace;
                Ok(())
            }
        }
    }

    /// Adds a function library or index definition. This must not be called while a batch is in
    /// flight. The entry is fully validated only if the target is a running server. If an invalid
    /// entry is written to a directory, the server ignores it when loading.
    pub fn add_catalog_entry(
        &mut self,
        entry: &CatalogEntry,
        if_exists: ConflictPolicy,
    ) -> Result<AddEntryOutcome> {
        match self {
            IngestTarget::Directory(ingest) => {
                catalog::add(&ingest.directory.store, entry, if_exists)
            }
            IngestTarget::Server(server) => server.add_catalog_entry(entry, if_exists),
            IngestTarget::Cluster(cluster) => cluster.add_catalog_entry(entry, if_exists),
        }
    }

    /// Submits a batch without waiting for it to be stored.
    pub fn submit(&mut self, batch: Batch) {
        match self {
            IngestTarget::Server(server) => server.submit(batch),
            IngestTarget::Cluster(cluster) => cluster.submit(batch),
            IngestTarget::Directory(DirectoryIngest { directory, outcomes }) => {
                let records = batch.len() as u64;
                let bytes = batch.size_bytes();
                let outcomes = outcomes.0.clone();
                let done = move |result: aryavarth::Result<_>| {
                    let result = result.map(|_| Vec::new()).map_err(Into::into);
                    // The send result can be ignored, because the receiver lives until all outcomes
                    // have arrived.
                    let _ = outcomes.send(BatchOutcome { records, bytes, result });
                };
                match batch.into_write_batch(directory) {
                    Ok(batch) => directory.keyspace.submit(&batch, done),
                    Err(error) => done(Err(error)),
                }
            }
        }
    }

    /// Returns the outcome of a finished batch, if one is available without blocking.
    pub fn poll(&mut self) -> Option<BatchOutcome> {
        match self {
            IngestTarget::Directory(directory) => directory.outcomes.1.try_recv().ok(),
            IngestTarget::Server(_) | IngestTarget::Cluster(_) => None,
        }
    }

    /// Waits for the next result. At least one batch must be in flight.
    pub fn wait(&mut self) -> BatchOutcome {
        match self {
            IngestTarget::Directory(directory) => {
                directory.outcomes.1.recv().expect("a sender is held right here")
            }
            IngestTarget::Server(server) => server.wait().expect("a batch is under way"),
            IngestTarget::Cluster(cluster) => cluster.wait().expect("a batch is under way"),
        }
    }

    /// Closes the store. Fails if the writes cannot be synced.
    pub fn close(self) -> Result<()> {
        match self {
            IngestTarget::Directory(ingest) => Ok(ingest.directory.store.close()?),
            IngestTarget::Server(_) | IngestTarget::Cluster(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::KvStore;
    use aryavarth_types::sorted_set::SortedSet;
    use aryavarth_types::types::Collection;

    use super::*;
    use crate::store::{LargeCollectionReader, Record, RecordDetail, fail_on_unreadable};

    #[test]
    fn a_divided_collection_is_read_as_a_whole() {
        let store = KvStore::in_memory().unwrap();
        let names: Vec<String> = (0..60_000).map(|number| format!("member {number}")).collect();
        let scores = (0..).map(f64::from);
        let set: SortedSet = names.iter().map(String::as_bytes).zip(scores).collect();
        let mut value = Vec::new();
        let tag = ValueType::SortedSet.tag();
        set.encode(&mut value);
        let directory = Directory::new(store.clone(), None).unwrap();
        let mut batch = WriteBatch::new();
        let (root, root_tag) =
            write_elements(&directory, (b"key", &value, tag), &mut batch).unwrap().unwrap();
        assert_eq!(root_tag, ValueType::SortedSet.root_tag());
        let record = |value: &[u8], tag| Record {
            key: b"key".to_vec(),
            value: value.to_vec(),
            tag,
            version: None,
            expires_at: None,
        };
        let all = LargeCollectionReader::open(&store).unwrap();
        let whole = all
            .load_value(record(&root, root_tag), RecordDetail::Everything, &mut fail_on_unreadable)
            .unwrap();
        assert!(whole == Some(record(&value, tag)));
        let small =
            write_elements(&directory, (b"key", b"\0\x01\0\0\0\0\0\0\0\0\x01a", tag), &mut batch)
                .unwrap();
        assert!(small.is_none());
    }
}
