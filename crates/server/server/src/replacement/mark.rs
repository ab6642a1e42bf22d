//! The marker that durably records the state of a dataset replacement. A cluster stores the marker
//! in its topology, and a standalone server stores it under a reserved key.
//!
//! A standalone server persists the marker only once the replacement is committed, so that a
//! replacement can be abandoned even when the disk is full.

use std::sync::Arc;

use aryavarth::{SpaceClaim, WriteBatch};
use aryavarth_connections::clients::UnblockReply;
use aryavarth_connections::session::staging::StagedDataset;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::access::KeyView;
use aryavarth_node::ClusterHandle;
use aryavarth_topology::reserved::{REPLACEMENT, REPLACEMENT_SETTING};
use aryavarth_topology::{Database, NodeId};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::ENDED;
use crate::loading::{ClientAccess, EncodedReplacementMarker, LoadingState};
use crate::server::Server;
use crate::topology_settings;

pub(super) use aryavarth_topology::replacement::ReplacementPhase;

const CORRUPT: CommandError = CommandError::text("ERR its mark is corrupt");

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReplacementMarker {
    pub id: u64,
    pub phase: ReplacementPhase,
    /// The node that loads the new data, or 0 on a standalone server.
    pub owner: NodeId,
    /// The new catalog, serialized as Base64. It is present once the replacement has been
    /// committed. Clones of the marker share it, because it may be large and the marker is read
    /// often.
    catalog: Arc<String>,
}

impl ReplacementMarker {
    pub fn for_this_node(
        cluster: Option<&ClusterHandle>,
        staging: &StagedDataset,
        phase: ReplacementPhase,
    ) -> ReplacementMarker {
        ReplacementMarker {
            id: staging.id(),
            phase,
            owner: local_node_id(cluster),
            catalog: Arc::default(),
        }
    }

    /// Returns the replacement marker as this node knows it, or `None` if no replacement is
    /// running.
    pub fn current(
        cluster: Option<&ClusterHandle>,
        loading: &LoadingState,
    ) -> Option<ReplacementMarker> {
        match cluster {
            Some(cluster) => {
                ReplacementMarker::parse(&topology_settings::get(cluster, REPLACEMENT_SETTING)?)
            }
            None => ReplacementMarker::of_parts(loading.stored_mark.lock().clone()?),
        }
    }

    pub fn with_phase(&self, phase: ReplacementPhase) -> ReplacementMarker {
        ReplacementMarker { phase, ..self.clone() }
    }

    pub fn with_catalog(self, stored: &[u8]) -> ReplacementMarker {
        ReplacementMarker { catalog: Arc::new(BASE64.encode(stored)), ..self }
    }

    /// Returns the serialized catalog of the new dataset.
    pub fn catalog(&self) -> Result<Vec<u8>, CommandError> {
        BASE64.decode(self.catalog.as_bytes()).map_err(|_| CORRUPT)
    }

    /// Returns a string that identifies this replacement and its current phase.
    pub fn name(&self) -> String {
        format!("{} {}", self.phase.as_str(), self.id)
    }

    pub fn encode(&self) -> String {
        let (header, catalog) = self.to_parts();
        format!("{header} {catalog}")
    }

    fn to_parts(&self) -> EncodedReplacementMarker {
        (format!("{} {}", self.name(), self.owner.0), Arc::clone(&self.catalog))
    }

    fn parse(text: &str) -> Option<ReplacementMarker> {
        let (header, catalog) = text.rsplit_once(' ')?;
        ReplacementMarker::of_parts((header.to_owned(), Arc::new(catalog.to_owned())))
    }

    fn of_parts((header, catalog): EncodedReplacementMarker) -> Option<ReplacementMarker> {
        let mut words = header.split(' ').skip(1);
        Some(ReplacementMarker {
            phase: ReplacementPhase::from_marker(header.as_bytes())?,
            id: words.next()?.parse().ok()?,
            owner: NodeId(words.next()?.parse().ok()?),
            catalog,
        })
    }
}

pub(super) fn local_node_id(cluster: Option<&ClusterHandle>) -> NodeId {
    cluster.and_then(|it| it.views.latest_view().myself).unwrap_or(NodeId(0))
}

/// Reads a standalone server's replacement marker at startup. Any uncommitted staged data will be
/// discarded.
///
/// # Errors
/// Fails if the marker is corrupt.
pub(super) fn load_stored_marker(data: &Data, loading: &LoadingState) -> CommandResult {
    let stored = data.databases().staging_keyspace(Database::FIRST).map(|it| it.get(REPLACEMENT));
    let mark = match stored.transpose()?.flatten() {
        Some(stored) => {
            let mark = str::from_utf8(&stored).ok().and_then(ReplacementMarker::parse);
            mark.filter(|mark| mark.catalog().is_ok()).ok_or(CORRUPT)?
        }
        None if data.databases().staged_databases().is_empty() => return Ok(()),
        None => ReplacementMarker {
            id: 0,
            phase: ReplacementPhase::Discarding,
            owner: NodeId(0),
            catalog: Arc::default(),
        },
    };
    *loading.stored_mark.lock() = Some(mark.to_parts());
    Ok(())
}

/// Restricts client access as the current replacement phase requires, and returns the marker.
pub(super) fn enforce_current_phase(server: &Server) -> Option<ReplacementMarker> {
    let mut mark = None;
    let has_begun_loading = server.loading.update_client_access(|| {
        mark = ReplacementMarker::current(server.cluster.as_deref(), &server.loading);
        match mark.as_ref().map(|mark| mark.phase) {
            None | Some(ReplacementPhase::Discarding) => ClientAccess::Full,
            Some(ReplacementPhase::Preparing | ReplacementPhase::Staging) => ClientAccess::ReadOnly,
            Some(ReplacementPhase::Removing) => ClientAccess::ReadNew(KeyView::Staged),
            Some(ReplacementPhase::Moving) => ClientAccess::ReadNew(KeyView::StagedOrMoved),
        }
    });
    if has_begun_loading {
        // Invalidate client-side caches, so that clients do not mix old values with new ones.
        server.notifier.with_flush_invalidation(|| ());
        // Unblock waiting clients now. Otherwise the moved keys would wake `BLPOP` and similar
        // commands before the dataset is complete.
        for client in server.clients.all() {
            server.workers.unblock_client(&client, UnblockReply::StateChanged);
        }
    }
    mark
}

/// Atomically and durably changes the marker from `old` to `new`.
///
/// # Errors
/// Fails if the marker is no longer `old`, or if it cannot be written.
pub(super) fn compare_and_swap_marker(
    server: &Arc<Server>,
    old: Option<&ReplacementMarker>,
    new: Option<&ReplacementMarker>,
) -> CommandResult {
    match &server.cluster {
        Some(cluster) => {
            let old = old.map(ReplacementMarker::encode);
            let new = new.map(ReplacementMarker::encode);
            topology_settings::compare_and_swap(cluster, REPLACEMENT_SETTING, old, new)?;
        }
        None => replace_stored(&server.data, &server.loading, old, new)?,
    }
    enforce_current_phase(server);
    Ok(())
}

fn replace_stored(
    data: &Data,
    loading: &LoadingState,
    old: Option<&ReplacementMarker>,
    new: Option<&ReplacementMarker>,
) -> CommandResult {
    // Locking all keys also serializes updates to the marker.
    data.with_all_keys_locked(|| {
        if ReplacementMarker::current(None, loading).as_ref() != old {
            return Err(ENDED);
        }
        let mut batch = WriteBatch::new();
        batch.in_keyspace(Database::FIRST.staged().keyspace_number());
        match new.filter(|mark| mark.phase.is_committed()) {
            Some(mark) => batch.set(REPLACEMENT, mark.encode()),
            None => batch.remove(REPLACEMENT),
        };
        // Replacing the dataset with an empty one only frees space, so the marker for such a
        // replacement may use the reserved disk space. A replica relies on this to delete its data
        // after an incoming snapshot has filled the disk.
        if loading.active_staged_dataset().is_some_and(|staging| staging.total_bytes() == 0) {
            batch.set_space_claim(SpaceClaim::Remove);
        }
        data.commit_locked(batch, Vec::new())?;
        *loading.stored_mark.lock() = new.map(ReplacementMarker::to_parts);
        Ok(())
    })?;
    Ok(data.sync()?)
}

/// Checks that `mark` is still the marker of the current dataset replacement. In a cluster, this
/// asks the leader of the meta group, because the local topology may be stale.
///
/// # Errors
/// Fails if the marker has changed, or if the cluster has no quorum.
pub(super) fn check_marker_is_current(
    cluster: Option<&ClusterHandle>,
    loading: &LoadingState,
    mark: &ReplacementMarker,
) -> CommandResult {
    match cluster {
        Some(cluster) => {
            topology_settings::confirm_with_leader(cluster, REPLACEMENT_SETTING, mark.encode())
        }
        None if ReplacementMarker::current(cluster, loading).as_ref() == Some(mark) => Ok(()),
        None => Err(ENDED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_read_as_it_was_written() {
        for (phase, catalog) in
            ReplacementPhase::ALL.into_iter().zip([vec![], vec![0_u8, 1]].iter().cycle())
        {
            let mark = ReplacementMarker {
                id: u64::MAX,
                phase,
                owner: NodeId(3),
                catalog: Arc::default(),
            };
            let mark = mark.with_catalog(catalog);
            assert_eq!(&mark.catalog().unwrap(), catalog);
            assert!(Arc::ptr_eq(
                &ReplacementMarker::of_parts(mark.to_parts()).unwrap().catalog,
                &mark.catalog
            ));
            assert_eq!(ReplacementMarker::parse(&mark.encode()), Some(mark));
        }
        for text in ["", "moving 1 2", "moving x 2 ", "other 1 2 "] {
            assert_eq!(ReplacementMarker::parse(text), None, "{text:?}");
        }
        assert!(ReplacementMarker::parse("moving 1 2 !").unwrap().catalog().is_err());
    }
}
