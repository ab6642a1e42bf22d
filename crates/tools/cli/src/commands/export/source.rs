//! The databases and functions of a directory or a server.

use aryavarth::{Error, Keyspace, KvStore, ValueTag};
use aryavarth_topology::Database;
use aryavarth_topology::reserved::{FUNCTIONS, FUNCTIONS_SETTING, is_reserved};
use aryavarth_types::catalog::Entry;
use aryavarth_types::types::{self, ValueType};
use aryavarth_types::validity::{self, Defect, InvalidKey};

use super::losses::Losses;
use super::{Corruption, OnCorruption};
use crate::commands::unreadable::UnreadableKeys;
use crate::commands::{Context, Location};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::progress::{Progress, Unit};
use crate::remote::{Item, RemoteStore};
use crate::spelling::{from_base64, named};
use crate::store::{
    Detail, Directory, Flow, Query, Record, Span, catalog_entries, is_of_cluster, saved_topology,
};

/// Number of records between two updates of the progress bar.
const PROGRESS_STEP: u64 = 1024;

pub enum Source {
    /// A store in a directory, and the corruption that was skipped to open it.
    Directory(Box<Directory>, Vec<Error>),
    Server(Box<RemoteStore>),
}

/// Shows how many of about `total` records were read.
pub struct Counter {
    progress: Progress,
    read: u64,
    pub total: u64,
}

impl Counter {
    pub fn new() -> Counter {
        Counter { progress: Progress::new("exporting", Unit::Entries), read: 0, total: 0 }
    }

    pub fn count(&mut self) {
        self.read += 1;
        if self.read.is_multiple_of(PROGRESS_STEP) {
            self.progress.update(self.read, Some(self.total));
        }
    }
}

impl Source {
    pub fn open(context: &Context, on_corruption: OnCorruption) -> Result<Source> {
        match (context.location(), on_corruption) {
            (Location::Server(endpoint), OnCorruption::Stop) => {
                Ok(Source::Server(Box::new(RemoteStore::new(endpoint.connect()?))))
            }
            _ => {
                let (store, corruption) = open(context, on_corruption)?;
                Ok(Source::Directory(Box::new(context.select(store)?), corruption))
            }
        }
    }

    /// A warning for records of a store that could only be opened with `salvage`: an older record
    /// of a key counts if the newest is corrupt.
    pub fn caveat(&self) -> &'static str {
        match self {
            Source::Directory(_, corruption) if !corruption.is_empty() => {
                "; keys whose newest record is corrupt may have an older value, and removed keys may reappear"
            }
            _ => "",
        }
    }

    /// Whether the user has chosen one keyspace or database.
    pub fn is_part(&self) -> bool {
        match self {
            Source::Directory(directory, _) => directory.is_named,
            Source::Server(server) => server.has_chosen_database(),
        }
    }

    /// The entries of the catalog that are exported. Indexes belong to database 0, and libraries to
    /// no database.
    pub fn catalog(
        &mut self,
        context: &Context,
        corruption: &mut Corruption,
        lost: &mut Losses,
    ) -> Result<Vec<Entry>> {
        let stored = match self {
            _ if !context.has_first_database() => None,
            Source::Server(server) => return catalog_of_server(server, lost),
            Source::Directory(directory, _) if is_of_cluster(&directory.store) => {
                let stored = catalog_of_node(&directory.store);
                if stored.is_none() {
                    lost.unread_catalog = Some("the node has no copy of the topology".into());
                }
                stored.flatten()
            }
            Source::Directory(directory, _) => directory
                .store
                .get(FUNCTIONS)
                .or_else(|it| corruption.leave_out_one(it).map(|()| None))?,
        };
        let mut entries = catalog_entries(stored)?;
        entries.retain(|entry| entry.is_index() || !self.is_part());
        Ok(entries)
    }

    /// Calls `each` with the database and the record of each key, a database after the other.
    pub fn records(
        &mut self,
        corruption: &mut Corruption,
        lost: &mut Losses,
        each: &mut dyn FnMut(u64, Record) -> Result<Flow>,
    ) -> Result<()> {
        let mut counter = Counter::new();
        let directory = match self {
            Source::Directory(directory, _) => directory,
            Source::Server(server) => {
                return records_of_server(server, &mut corruption.unreadable, lost, each);
            }
        };
        for (database, keyspace) in databases(directory, lost)? {
            counter.total += keyspace.len();
            for entry in keyspace.export()? {
                let mut leave_out = |error| corruption.leave_out_one(error);
                let record = match entry {
                    Ok(entry) if is_reserved(&entry.key) => None,
                    Ok(entry) => {
                        let large = &directory.large_collections;
                        large.resolve(entry.into(), Detail::Everything, &mut leave_out)?
                    }
                    Err(error) => leave_out(error).map(|()| None)?,
                };
                counter.count();
                let Some(record) = record else { continue };
                if let Err(defect) = check(&record) {
                    corruption
                        .unreadable
                        .skip(&InvalidKey { key: record.key, defect }.to_string())?;
                } else if each(database, record)? == Flow::Stop {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// Checks that `import` would accept the value of a record. It copies those of unknown types as they are.
fn check(record: &Record) -> std::result::Result<(), Defect> {
    if record.tag == ValueTag::PLAIN || ValueType::of(record.tag, &record.value).is_none() {
        return Ok(());
    }
    validity::check(&types::unpack(record.tag, &record.value).ok_or(Defect::Malformed)?)
}

fn catalog_of_server(server: &mut RemoteStore, lost: &mut Losses) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for read in [RemoteStore::libraries, RemoteStore::indexes] {
        match read(server) {
            Err(Failure::Reported { exit: Exit::Refused, message, .. }) => {
                lost.unread_catalog = Some(message)
            }
            read => entries.extend(read?),
        }
    }
    Ok(entries)
}

/// A cluster has its catalog in the topology. `None` if the node has no copy of that.
fn catalog_of_node(store: &KvStore) -> Option<Option<Vec<u8>>> {
    match saved_topology(store)?.settings().get(FUNCTIONS_SETTING) {
        Some(text) => from_base64(text.clone()).ok().map(Some),
        None => Some(None),
    }
}

fn records_of_server(
    server: &mut RemoteStore,
    unreadable: &mut UnreadableKeys,
    lost: &mut Losses,
    each: &mut dyn FnMut(u64, Record) -> Result<Flow>,
) -> Result<()> {
    let query = Query { prefix: b"", span: Span::default(), detail: Detail::Everything };
    let mut counter = Counter::new();
    let mut flow = Flow::Continue;
    for database in server.databases()? {
        server.select(database)?;
        counter.total += server.count(None)?;
        server.list_items(&query, &mut |item| {
            counter.count();
            match item {
                Item::Record(record) => flow = each(database, record)?,
                Item::Unreadable { key, kind } if ValueType::named(kind.as_bytes()).is_some() => {
                    let reason = "its value is invalid, or the server refuses DUMP for it";
                    unreadable.skip(&format!("{} cannot be read: {reason}", named(&key)))?;
                }
                Item::Unreadable { .. } => lost.unknown_types += 1,
                Item::Vanished(_) => {}
            }
            Ok::<Flow, Failure>(flow)
        })?;
        if flow == Flow::Stop {
            // Replies for the rest of the page are still on their way.
            return server.reconnect();
        }
    }
    Ok(())
}

/// The databases that a server would have in this directory, or the keyspace that the user has named.
pub fn databases(directory: &Directory, lost: &mut Losses) -> Result<Vec<(u64, Keyspace)>> {
    let found = match directory.is_named {
        true => vec![(0, directory.keyspace.clone())],
        false => all_databases(directory, lost)?,
    };
    lost.typed_keyspaces = found.iter().filter_map(|(_, keyspace)| keyspace.types()).count() as u64;
    Ok(found)
}

fn all_databases(directory: &Directory, lost: &mut Losses) -> Result<Vec<(u64, Keyspace)>> {
    let mut found = Vec::new();
    for known in directory.keyspaces() {
        match database(&known.name) {
            Some(Database(number)) => {
                found.push((number.into(), directory.store.keyspace(&known.name, known.kind)?));
            }
            None => lost.keyspaces += u64::from(known.len > 0),
        }
    }
    found.sort_by_key(|(number, _)| *number);
    Ok(found)
}

fn open(context: &Context, on_corruption: OnCorruption) -> Result<(KvStore, Vec<Error>)> {
    match context.read_directory(context.directory()?) {
        Ok(store) => Ok((store, Vec::new())),
        // An invalid line of a KVS1 log is text that the user can correct: there is no store to
        // salvage yet.
        Err(error)
            if on_corruption == OnCorruption::LeaveOut
                && (matches!(error, Error::Corrupt { .. }) || error.is_unreadable()) =>
        {
            let store = KvStore::salvage(context.directory()?, context.reading())?;
            let mut corruption = store.skipped_corruption().to_vec();
            if corruption.is_empty() {
                corruption.push(error);
            }
            Ok((store, corruption))
        }
        Err(error) => Err(error.into()),
    }
}

/// The database for which a server has a keyspace with this name.
fn database(keyspace: &str) -> Option<Database> {
    let number = keyspace.strip_prefix("db").and_then(|number| number.parse().ok());
    let database = Database(number.unwrap_or(0));
    (database.keyspace_name() == keyspace).then_some(database)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyspaces_of_databases_are_known_by_their_names() {
        for (name, number) in [
            ("default", Some(0)),
            ("db1", Some(1)),
            ("db70", Some(70)),
            ("db0", None),
            ("db01", None),
            ("db99999", None),
            ("people", None),
        ] {
            assert_eq!(database(name), number.map(Database), "{name}");
        }
    }
}
