//! The states of the defined indexes on this node, for `INFO`, metrics, readiness and the choice of leaders.

use std::time::Duration;

use aryavarth_indexer::Status;
use aryavarth_node::SearchState;
use aryavarth_settings::Switch;

use crate::server::Server;

/// An index with more unread keys counts as being built, as after a Raft snapshot. Backpressure keeps
/// the backlog of ordinary writes far below this.
const MAX_PENDING: usize = 20_000;
/// The same for the time that these keys will take.
const MAX_LAG: Duration = Duration::from_secs(10);

/// The name and the status of each index.
pub(crate) fn of_indexes(server: &Server) -> Vec<(Vec<u8>, Status)> {
    let catalog = server.known_catalog();
    let status = |definition| server.search.find(definition).map(|index| index.status());
    catalog.indexes.values().map(|it| (it.name.clone(), status(it).unwrap_or_default())).collect()
}

/// Whether searches would wait or fail if this node led.
pub(crate) fn of_node(server: &Server) -> SearchState {
    let is_loading = matches!(server.loaded_catalog(), Ok(None));
    let indexes = of_indexes(server);
    let is_behind = |status: &Status| {
        status.is_building() || status.pending > MAX_PENDING || status.lag > MAX_LAG
    };
    let is_off = server.config.current().search_indexing == Switch::No;
    if indexes.iter().any(|(_, status)| is_off || status.is_too_large || status.has_failed) {
        SearchState::Unavailable
    } else if is_loading || indexes.iter().any(|(_, status)| is_behind(status)) {
        SearchState::Building
    } else {
        SearchState::Ready
    }
}

/// Whether this node is building the index with this name or alias.
pub(crate) fn is_building(server: &Server, name: &[u8]) -> bool {
    let index = server.known_catalog().find_index(name).and_then(|it| server.search.find(it));
    index.is_some_and(|index| index.status().is_building())
}

/// Which index keeps a server that has just started from being ready. Once none does, later ones do not
/// count: `FT.CREATE` would make all nodes unready at once. Nor do those for which waiting would not help.
pub(crate) fn unfinished_start(server: &Server) -> Option<String> {
    if server.search.has_started() || server.config.current().search_indexing == Switch::No {
        return None;
    }
    if matches!(server.loaded_catalog(), Ok(None)) {
        return Some("definitions loading".to_owned());
    }
    let building = of_indexes(server).into_iter().find(|(_, status)| status.is_building());
    if building.is_none() {
        server.search.note_started();
    }
    building.map(|(name, it)| {
        format!("search index {} building: {} %", name.escape_ascii(), it.percent)
    })
}
