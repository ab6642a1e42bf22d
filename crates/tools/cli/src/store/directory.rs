//! An open local store, together with the keyspace that the command operates on.

use aryavarth::{Keyspace, KeyspaceInfo, KvStore};
use aryavarth_topology::replacement::ReplacementPhase;
use aryavarth_topology::reserved::{
    REPLACEMENT, REPLACEMENT_SETTING, REPLICATION_POSITION, change_stream_head_key,
};
use aryavarth_topology::{CHANGES, Database, ShardId, Topology};

use super::large_collections::LargeCollectionReader;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

pub struct Directory {
    pub store: KvStore,
    pub keyspace: Keyspace,
    /// Whether the keyspace was selected explicitly with `--keyspace`.
    pub is_named: bool,
    /// Reassembles large collections from their elements, for any keyspace.
    pub large_collections: LargeCollectionReader,
}

impl Directory {
    /// Selects the keyspace `name`, or the default keyspace if it is `None`. Fails with
    /// [`Exit::NotFound`] if there is no such keyspace.
    pub fn new(store: KvStore, name: Option<&str>) -> Result<Directory> {
        let large_collections = LargeCollectionReader::open(&store)?;
        let Some(name) = name else {
            let keyspace = Keyspace::clone(&store);
            return Ok(Directory { store, keyspace, is_named: false, large_collections });
        };
        let known = store.keyspaces().into_iter().find(|known| known.name == name);
        let known = known.ok_or_else(|| missing_keyspace_error(name))?;
        let keyspace = store.keyspace(name, known.kind)?;
        Ok(Directory { store, keyspace, is_named: true, large_collections })
    }

    /// Lists the user-visible keyspaces, omitting those that a server creates for large
    /// collections, the change stream and staged data.
    pub fn keyspaces(&self) -> Vec<KeyspaceInfo> {
        let all = self.store.keyspaces().into_iter();
        let all = all.filter(|it| Database::from_staged_keyspace_name(&it.name).is_none());
        let is_of_changes = |name: &str| name == CHANGES.name && changes(&self.store).is_some();
        all.filter(|it| {
            !self.large_collections.is_elements_keyspace(&it.name) && !is_of_changes(&it.name)
        })
        .collect()
    }
}

/// Returns the keyspace that holds a server's change stream, if the store has one.
fn changes(store: &KvStore) -> Option<Keyspace> {
    store.keyspaces().iter().find(|keyspace| keyspace.name == CHANGES.name)?;
    let keyspace = store.keyspace(CHANGES.name, Keyspace::ordered()).ok()?;
    // Check the number too, because an application may have an unrelated keyspace with the same
    // name.
    (keyspace.number() == CHANGES.number).then_some(keyspace)
}

/// Marks a gap in the change stream. Call this before writing directly to a server's store.
///
/// The gap tells consumers that changes are missing, and keeps the server and its replicas from
/// resuming replication at a stale position.
pub fn invalidate_change_stream(store: &KvStore) -> Result<()> {
    if let Some(keyspace) = changes(store) {
        keyspace.remove(change_stream_head_key(ShardId(1)))?;
        keyspace.remove(REPLICATION_POSITION)?;
    }
    Ok(())
}

/// Reads the last topology that a cluster node saved. Returns `None` if the directory has no copy.
#[allow(clippy::disallowed_methods, reason = "the file is no part of the store")]
pub fn saved_topology(store: &KvStore) -> Option<Topology> {
    Topology::decode(&std::fs::read(store.directory().join("cluster.topology")).ok()?).ok()
}

/// Fails if a server was stopped midway through replacing its data: after it began removing the old
/// data, but before the new data was in place.
pub fn check_no_interrupted_restore(store: &KvStore) -> Result<()> {
    let name = Database::FIRST.staged().keyspace_name();
    let Some(known) = store.keyspaces().into_iter().find(|it| it.name == name) else {
        return Ok(());
    };
    let mark = match saved_topology(store) {
        Some(topology) => topology.settings().get(REPLACEMENT_SETTING).cloned().map(Vec::from),
        None => store.keyspace(&name, known.kind)?.get(REPLACEMENT)?,
    };
    if !mark
        .as_deref()
        .and_then(ReplacementPhase::from_marker)
        .is_some_and(ReplacementPhase::is_committed)
    {
        return Ok(());
    }
    let text = format!(
        "The server of {} was stopped while it replaced its data: start it, and it completes the replacement",
        store.directory().display()
    );
    Err(Failure::new(Exit::Refused, text))
}

pub fn missing_keyspace_error(name: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("Keyspace not found: {name}"))
}
