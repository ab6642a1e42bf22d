//! A store in a directory, and the keyspace that the command uses.

use aryavarth::{Keyspace, KeyspaceInfo, KvStore};
use aryavarth_topology::replacement::Phase;
use aryavarth_topology::reserved::{
    REPLACEMENT, REPLACEMENT_SETTING, REPLICATION_POSITION, changes_head,
};
use aryavarth_topology::{CHANGES, Database, ShardId, Topology};

use super::large_collections::LargeCollections;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

pub struct Directory {
    pub store: KvStore,
    pub keyspace: Keyspace,
    /// Whether the user has named the keyspace.
    pub is_named: bool,
    /// The large collections of all keyspaces.
    pub large_collections: LargeCollections,
}

impl Directory {
    /// Uses the default keyspace if `name` is `None`. Fails with [`Exit::NotFound`] if there is none
    /// with this name.
    pub fn new(store: KvStore, name: Option<&str>) -> Result<Directory> {
        let large_collections = LargeCollections::of(&store)?;
        let Some(name) = name else {
            let keyspace = Keyspace::clone(&store);
            return Ok(Directory { store, keyspace, is_named: false, large_collections });
        };
        let known = store.keyspaces().into_iter().find(|known| known.name == name);
        let known = known.ok_or_else(|| no_keyspace(name))?;
        let keyspace = store.keyspace(name, known.kind)?;
        Ok(Directory { store, keyspace, is_named: true, large_collections })
    }

    /// All keyspaces but those that a server creates for large collections, changes and staged data.
    pub fn keyspaces(&self) -> Vec<KeyspaceInfo> {
        let all = self.store.keyspaces().into_iter();
        let all = all.filter(|it| Database::staged_with_name(&it.name).is_none());
        let is_of_changes = |name: &str| name == CHANGES.name && changes(&self.store).is_some();
        all.filter(|it| !self.large_collections.are_in(&it.name) && !is_of_changes(&it.name))
            .collect()
    }
}

/// The keyspace with the change stream of a server.
fn changes(store: &KvStore) -> Option<Keyspace> {
    store.keyspaces().iter().find(|keyspace| keyspace.name == CHANGES.name)?;
    let keyspace = store.keyspace(CHANGES.name, Keyspace::ordered()).ok()?;
    // An application may have a keyspace with this name.
    (keyspace.number() == CHANGES.number).then_some(keyspace)
}

/// Called before writes that no server records. The consumers of its changes then learn that some are missing,
/// and neither the server nor its replicas resume their stream.
pub fn interrupt_changes(store: &KvStore) -> Result<()> {
    if let Some(keyspace) = changes(store) {
        keyspace.remove(changes_head(ShardId(1)))?;
        keyspace.remove(REPLICATION_POSITION)?;
    }
    Ok(())
}

/// The topology as a node of a cluster knew it last. `None` if the directory has no copy of it.
#[allow(clippy::disallowed_methods, reason = "the file is no part of the store")]
pub fn saved_topology(store: &KvStore) -> Option<Topology> {
    Topology::decode(&std::fs::read(store.directory().join("cluster.topology")).ok()?).ok()
}

/// Fails if a server was stopped after it had begun to remove its old data, and before the new data was in place.
pub fn refuse_half_replaced(store: &KvStore) -> Result<()> {
    let name = Database::FIRST.staged().keyspace_name();
    let Some(known) = store.keyspaces().into_iter().find(|it| it.name == name) else {
        return Ok(());
    };
    let mark = match saved_topology(store) {
        Some(topology) => topology.settings().get(REPLACEMENT_SETTING).cloned().map(Vec::from),
        None => store.keyspace(&name, known.kind)?.get(REPLACEMENT)?,
    };
    if !mark.as_deref().and_then(Phase::of_mark).is_some_and(Phase::is_committed) {
        return Ok(());
    }
    let text = format!(
        "The server of {} was stopped while it replaced its data: start it, and it completes the replacement",
        store.directory().display()
    );
    Err(Failure::new(Exit::Refused, text))
}

pub fn no_keyspace(name: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("Keyspace not found: {name}"))
}
