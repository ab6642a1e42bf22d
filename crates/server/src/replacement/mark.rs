//! The durable state of a replacement: in the topology of a cluster, or at a reserved key of a single server.
//!
//! A single server stores only a committed mark. So it can abandon a replacement on a full disk.

use std::sync::Arc;

use aryavarth::WriteBatch;
use aryavarth_cluster::Clustered;
use aryavarth_connections::clients::UnblockReply;
use aryavarth_connections::session::staging::Staging;
use aryavarth_data::Data;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_topology::reserved::{REPLACEMENT, REPLACEMENT_SETTING};
use aryavarth_topology::{Database, NodeId};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::ENDED;
use crate::loading::{Access, Loading};
use crate::server::Server;
use crate::topology_settings;

pub(super) use aryavarth_topology::replacement::Phase;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub id: u64,
    pub phase: Phase,
    /// The node that loads the new data; 0 on a single server.
    pub owner: NodeId,
    /// From the commit on: the stored form of the new catalog.
    pub catalog: Vec<u8>,
}

impl Mark {
    pub fn own(cluster: Option<&Clustered>, staging: &Staging, phase: Phase) -> Mark {
        Mark { id: staging.id(), phase, owner: this_node(cluster), catalog: Vec::new() }
    }

    /// The mark as far as this node knows it. `None` unless a replacement is running.
    pub fn current(cluster: Option<&Clustered>, loading: &Loading) -> Option<Mark> {
        Mark::parse(&match cluster {
            Some(cluster) => topology_settings::get(cluster, REPLACEMENT_SETTING)?,
            None => loading.stored_mark.lock().clone()?,
        })
    }

    /// Names this phase of this replacement.
    pub fn name(&self) -> String {
        format!("{} {}", self.phase.word(), self.id)
    }

    pub fn text(&self) -> String {
        format!("{} {} {}", self.name(), self.owner.0, BASE64.encode(&self.catalog))
    }

    fn parse(text: &str) -> Option<Mark> {
        let mut words = text.split(' ').skip(1);
        Some(Mark {
            phase: Phase::of_mark(text.as_bytes())?,
            id: words.next()?.parse().ok()?,
            owner: NodeId(words.next()?.parse().ok()?),
            catalog: BASE64.decode(words.next()?).ok()?,
        })
    }
}

pub(super) fn this_node(cluster: Option<&Clustered>) -> NodeId {
    cluster.and_then(|it| it.views.newest().myself).unwrap_or(NodeId(0))
}

/// Reads the mark of a single server that starts. Data that was not committed will be discarded.
///
/// # Errors
/// If the mark is corrupt.
pub(super) fn read_stored(data: &Data, loading: &Loading) -> CommandResult {
    let stored = data.databases().staged(Database::FIRST).map(|it| it.get(REPLACEMENT));
    let mark = match stored.transpose()?.flatten() {
        Some(stored) => {
            let mark = str::from_utf8(&stored).ok().and_then(Mark::parse);
            mark.ok_or(CommandError::text("ERR its mark is corrupt"))?
        }
        None if data.databases().all_staged().is_empty() => return Ok(()),
        None => Mark { id: 0, phase: Phase::Discarding, owner: NodeId(0), catalog: Vec::new() },
    };
    *loading.stored_mark.lock() = Some(mark.text());
    Ok(())
}

/// Restricts clients as the current mark demands, and returns that mark.
pub(super) fn observe(server: &Server) -> Option<Mark> {
    let mut mark = None;
    let has_begun_loading = server.loading.restrict(|| {
        mark = Mark::current(server.cluster.as_deref(), &server.loading);
        match mark.as_ref().map(|mark| mark.phase) {
            None | Some(Phase::Discarding) => Access::Full,
            Some(Phase::Preparing | Phase::Staging) => Access::ReadOnly,
            Some(Phase::Removing | Phase::Moving) => Access::None,
        }
    });
    if has_begun_loading {
        // The moved keys would wake clients in `BLPOP` before the data is complete.
        for client in server.clients.all() {
            server.workers.unblock(&client, UnblockReply::StateChanged);
        }
    }
    mark
}

/// Replaces the mark durably.
///
/// # Errors
/// If it is no longer `old`, or cannot be written.
pub(super) fn replace(
    server: &Arc<Server>,
    old: Option<&Mark>,
    new: Option<&Mark>,
) -> CommandResult {
    let (old, new) = (old.map(Mark::text), new.map(Mark::text));
    match &server.cluster {
        Some(cluster) => topology_settings::replace(cluster, REPLACEMENT_SETTING, old, new)?,
        None => replace_stored(&server.data, &server.loading, old, new)?,
    }
    observe(server);
    Ok(())
}

fn replace_stored(
    data: &Data,
    loading: &Loading,
    old: Option<String>,
    new: Option<String>,
) -> CommandResult {
    // The lock of the keys orders the writers of the mark.
    data.exclusively(|| {
        if *loading.stored_mark.lock() != old {
            return Err(ENDED);
        }
        let mut batch = WriteBatch::new();
        batch.in_keyspace(Database::FIRST.staged().keyspace_number());
        let is_committed =
            |text: &&String| Mark::parse(text).is_some_and(|it| it.phase.is_committed());
        match new.as_ref().filter(is_committed) {
            Some(text) => batch.set(REPLACEMENT, text),
            None => batch.remove(REPLACEMENT),
        };
        data.commit_locked(batch, Vec::new())?;
        *loading.stored_mark.lock() = new;
        Ok(())
    })?;
    Ok(data.sync()?)
}

/// Checks that the mark is still this one. In a cluster, asks the leader of the meta group: this node may know an
/// outdated topology.
///
/// # Errors
/// If the mark has changed, or the cluster has no majority.
pub(super) fn confirm(
    cluster: Option<&Clustered>,
    loading: &Loading,
    mark: &Mark,
) -> CommandResult {
    match cluster {
        Some(cluster) => topology_settings::confirm(cluster, REPLACEMENT_SETTING, mark.text()),
        None if Mark::current(cluster, loading).as_ref() == Some(mark) => Ok(()),
        None => Err(ENDED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_read_as_it_was_written() {
        for (phase, catalog) in Phase::ALL.into_iter().zip([vec![], vec![0, 1]].iter().cycle()) {
            let mark = Mark { id: u64::MAX, phase, owner: NodeId(3), catalog: catalog.clone() };
            assert_eq!(Mark::parse(&mark.text()), Some(mark));
        }
        for text in ["", "moving 1 2", "moving x 2 ", "other 1 2 ", "moving 1 2 !"] {
            assert_eq!(Mark::parse(text), None, "{text:?}");
        }
    }
}
