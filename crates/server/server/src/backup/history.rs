//! Tracks the ID of the backup history that this store writes to, and the generation of its writer.
//!
//! Both are stored with the data. A store that starts empty therefore gets a new ID, and a store
//! that was rolled back can be detected because its generation is older than that of its backups.
//!
//! | | ID | generation |
//! |---|---|---|
//! | standalone server | random, kept in the store | kept in the store, and incremented with each log upload |
//! | cluster | the cluster ID, unless a topology setting overrides it | the term of the shard's leader |

use std::fmt::Display;

use aryavarth::WriteBatch;
use aryavarth_backup::{Error, Result};
use aryavarth_keyspace::Data;
use aryavarth_node::reserved::BACKUP_HISTORY_SETTING as SETTING;
use aryavarth_topology::CHANGES;

use crate::server::Server;
use crate::topology_settings;

/// The key in the change keyspace that records the backup history, as `ID GENERATION`.
const KEY: &[u8] = b"\0aryavarth\0backup-history";

fn new_id() -> Result<String> {
    Ok(format!("{:016x}", getrandom::u64().map_err(failed)?))
}

/// Returns the ID of the current backup history, or `None` if none has been started.
pub(super) fn current_history_id(server: &Server) -> Result<Option<String>> {
    let Some(cluster) = &server.cluster else { return Ok(stored(&server.data)?.map(|(id, _)| id)) };
    let own =
        || Some(format!("{:016x}", cluster.views.latest_view().topology.as_ref()?.cluster_id().0));
    Ok(topology_settings::get(cluster, SETTING).or_else(own))
}

/// Starts a new backup history, unless another shard leader has already replaced `old`.
pub(super) fn start_new_history(server: &Server, old: Option<&str>) -> Result<()> {
    let Some(cluster) = &server.cluster else {
        return save_history_id(&server.data, &new_id()?, 0);
    };
    let setting = topology_settings::get(cluster, SETTING);
    if old.is_none() || current_history_id(server)?.as_deref() != old {
        return Ok(());
    }
    topology_settings::compare_and_swap(cluster, SETTING, setting, Some(new_id()?)).map_err(failed)
}

/// Returns the generation number under which a standalone server will next upload its backup log.
pub(super) fn next_generation(data: &Data) -> Result<u64> {
    Ok(stored(data)?.map_or(0, |(_, generation)| generation) + 1)
}

/// Durably stores a standalone server's history ID and writer generation.
pub(super) fn save_history_id(data: &Data, id: &str, generation: u64) -> Result<()> {
    let mut batch = WriteBatch::new();
    batch.in_keyspace(CHANGES.number).set(KEY, format!("{id} {generation}"));
    data.commit_bookkeeping(batch).map_err(failed)?;
    data.sync().map_err(failed)
}

fn stored(data: &Data) -> Result<Option<(String, u64)>> {
    let value = data.change_stream().map_or(Ok(None), |it| it.keyspace().get(KEY));
    Ok(value.map_err(failed)?.and_then(|value| {
        let (id, generation) = str::from_utf8(&value).ok()?.split_once(' ')?;
        Some((id.to_owned(), generation.parse().ok()?))
    }))
}

fn failed(error: impl Display) -> Error {
    Error::Server(format!("cannot record the history of backups: {error}"))
}
