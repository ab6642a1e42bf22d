//! Reads the databases and functions to be exported, from either a directory or a server.

use aryavarth::{Error, Keyspace, KvStore, ValueTag};
use aryavarth_topology::Database;
use aryavarth_topology::reserved::{FUNCTIONS, FUNCTIONS_SETTING, is_reserved};
use aryavarth_types::catalog::CatalogEntry;
use aryavarth_types::types::{self, ValueType};
use aryavarth_types::validity::{self, InvalidKey, ValueValidationError};

use super::losses::DataLossReport;
use super::{CorruptionHandler, OnCorruption};
use crate::commands::unreadable::UnreadableKeys;
use crate::commands::{Context, StoreLocation};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::json_encoding::{format_key_for_message, from_base64};
use crate::progress::{Progress, Unit};
use crate::remote::{FetchedKey, RemoteStore};
use crate::store::{
    Directory, IterationControl, KeyRange, Query, Record, RecordDetail, belongs_to_cluster,
    catalog_entries, saved_topology,
};

/// Number of records between two updates of the progress bar.
const PROGRESS_STEP: u64 = 1024;

pub enum ExportSource {
    /// A local store, together with the corruption errors that were skipped in order to open it.
    Directory(Box<Directory>, Vec<Error>),
    Server(Box<RemoteStore>),
}

/// Counts exported records and shows progress against an estimated `total`.
pub struct ExportProgress {
    progress: Progress,
    read: u64,
    pub total: u64,
}

impl ExportProgress {
    pub fn new() -> ExportProgress {
        ExportProgress { progress: Progress::new("exporting", Unit::Entries), read: 0, total: 0 }
    }

    pub fn count_exported_key(&mut self) {
        self.read += 1;
        if self.read.is_multiple_of(PROGRESS_STEP) {
            self.progress.update(self.read, Some(self.total));
        }
    }
}

impl ExportSource {
    pub fn open(context: &Context, on_corruption: OnCorruption) -> Result<ExportSource> {
        match (context.location(), on_corruption) {
            (StoreLocation::Server(endpoint), OnCorruption::Stop) => {
                Ok(ExportSource::Server(Box::new(RemoteStore::new(endpoint.connect()?))))
            }
            _ => {
                let (store, corruption) = open(context, on_corruption)?;
                Ok(ExportSource::Directory(Box::new(context.select_keyspace(store)?), corruption))
            }
        }
    }

    /// Returns a warning to append to a message if the store had to be opened with `salvage`. In a
    /// salvaged store, a key whose newest record is corrupt reverts to an older record.
    pub fn salvage_warning(&self) -> &'static str {
        match self {
            ExportSource::Directory(_, corruption) if !corruption.is_empty() => {
                "; keys whose newest record is corrupt may have an older value, and removed keys may reappear"
            }
            _ => "",
        }
    }

    /// Returns whether the export is restricted to a single keyspace or database.
    pub fn is_single_database(&self) -> bool {
        match self {
            ExportSource::Directory(directory, _) => directory.is_named,
            ExportSource::Server(server) => server.has_explicit_database(),
        }
    }

    /// Returns the function libraries and index definitions to export. Indexes are exported with
    /// database 0, while libraries belong to no database and are only part of a full export.
    pub fn catalog(
        &mut self,
        context: &Context,
        corruption: &mut CorruptionHandler,
        lost: &mut DataLossReport,
    ) -> Result<Vec<CatalogEntry>> {
        let stored = match self {
            _ if !context.includes_database_zero() => None,
            ExportSource::Server(server) => return catalog_of_server(server, lost),
            ExportSource::Directory(directory, _) if belongs_to_cluster(&directory.store) => {
                let stored = catalog_of_node(&directory.store);
                if stored.is_none() {
                    lost.unread_catalog = Some("the node has no copy of the topology".into());
                }
                stored.flatten()
            }
            ExportSource::Directory(directory, _) => directory
                .store
                .get(FUNCTIONS)
                .or_else(|it| corruption.leave_out_one(it).map(|()| None))?,
        };
        let mut entries = catalog_entries(stored)?;
        entries.retain(|entry| entry.is_for_search() || !self.is_single_database());
        Ok(entries)
    }

    /// Calls `each` with the database number and record of every key, one database at a time.
    pub fn for_each_record(
        &mut self,
        corruption: &mut CorruptionHandler,
        lost: &mut DataLossReport,
        each: &mut dyn FnMut(u64, Record) -> Result<IterationControl>,
    ) -> Result<()> {
        let mut counter = ExportProgress::new();
        let directory = match self {
            ExportSource::Directory(directory, _) => directory,
            ExportSource::Server(server) => {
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
                        large.load_value(entry.into(), RecordDetail::Everything, &mut leave_out)?
                    }
                    Err(error) => leave_out(error).map(|()| None)?,
                };
                counter.count_exported_key();
                let Some(record) = record else { continue };
                if let Err(defect) = check(&record) {
                    corruption
                        .unreadable
                        .skip_or_fail(&InvalidKey { key: record.key, defect }.to_string())?;
                } else if each(database, record)? == IterationControl::Stop {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// Checks that `import` would accept the record's value. Values of unknown types pass, because
/// `import` copies them verbatim.
fn check(record: &Record) -> std::result::Result<(), ValueValidationError> {
    if record.tag == ValueTag::PLAIN || ValueType::from_record(record.tag, &record.value).is_none()
    {
        return Ok(());
    }
    validity::validate_object(
        &types::unpack(record.tag, &record.value).ok_or(ValueValidationError::Malformed)?,
    )
}

fn catalog_of_server(
    server: &mut RemoteStore,
    lost: &mut DataLossReport,
) -> Result<Vec<CatalogEntry>> {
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

/// Reads the catalog of a cluster node. Clusters store the catalog in their topology, so this
/// returns `None` if the node has no saved copy of the topology.
fn catalog_of_node(store: &KvStore) -> Option<Option<Vec<u8>>> {
    match saved_topology(store)?.settings().get(FUNCTIONS_SETTING) {
        Some(text) => from_base64(text.clone()).ok().map(Some),
        None => Some(None),
    }
}

fn records_of_server(
    server: &mut RemoteStore,
    unreadable: &mut UnreadableKeys,
    lost: &mut DataLossReport,
    each: &mut dyn FnMut(u64, Record) -> Result<IterationControl>,
) -> Result<()> {
    let query = Query { prefix: b"", span: KeyRange::default(), detail: RecordDetail::Everything };
    let mut counter = ExportProgress::new();
    let mut flow = IterationControl::Continue;
    for database in server.databases()? {
        server.select(database)?;
        counter.total += server.count(None)?;
        server.list_including_unreadable(&query, &mut |item| {
            counter.count_exported_key();
            match item {
                FetchedKey::Record(record) => flow = each(database, record)?,
                FetchedKey::Unreadable { key, kind }
                    if ValueType::from_name(kind.as_bytes()).is_some() =>
                {
                    let reason = "its value is invalid, or the server refuses DUMP for it";
                    unreadable.skip_or_fail(&format!(
                        "{} cannot be read: {reason}",
                        format_key_for_message(&key)
                    ))?;
                }
                FetchedKey::Unreadable { .. } => lost.unknown_types += 1,
                FetchedKey::Vanished(_) => {}
            }
            Ok::<IterationControl, Failure>(flow)
        })?;
        if flow == IterationControl::Stop {
            // Reconnect, because replies for the rest of the page are still in flight.
            return server.reconnect();
        }
    }
    Ok(())
}

/// Returns the keyspaces to export, each with its database number. If the user named a keyspace,
/// only that one is returned. Otherwise, these are all the keyspaces that a server would expose as
/// databases.
pub fn databases(
    directory: &Directory,
    loss_report: &mut DataLossReport,
) -> Result<Vec<(u64, Keyspace)>> {
    let found = match directory.is_named {
        true => vec![(0, directory.keyspace.clone())],
        false => all_databases(directory, loss_report)?,
    };
    loss_report.typed_keyspaces =
        found.iter().filter_map(|(_, keyspace)| keyspace.types()).count() as u64;
    Ok(found)
}

fn all_databases(directory: &Directory, lost: &mut DataLossReport) -> Result<Vec<(u64, Keyspace)>> {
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
    match context.open_directory_for_read(context.directory()?) {
        Ok(store) => Ok((store, Vec::new())),
        // A malformed line in a KVS1 log does not trigger salvage: it is text that the user can
        // fix, and no store exists yet.
        Err(error)
            if on_corruption == OnCorruption::LeaveOut
                && (matches!(error, Error::Corrupt { .. }) || error.is_unreadable()) =>
        {
            let store = KvStore::salvage(context.directory()?, context.read_options())?;
            let mut corruption = store.skipped_corruption().to_vec();
            if corruption.is_empty() {
                corruption.push(error);
            }
            Ok((store, corruption))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the database that a server stores in the keyspace with this name, if any.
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
