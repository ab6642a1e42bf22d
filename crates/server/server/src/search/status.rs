//! Reports the status of this node's search indexes, for `INFO`, metrics, readiness checks and
//! leader selection.

use std::time::Duration;

use aryavarth_indexer::SearchIndexStatus;
use aryavarth_node::SearchReadiness;
use aryavarth_settings::Switch;

use crate::server::Server;

/// An index counts as still building if it has more unprocessed keys than this, which happens after
/// a Raft snapshot is installed. During ordinary writes, backpressure keeps the backlog far lower.
const MAX_PENDING: usize = 20_000;
/// An index counts as still building if processing its backlog would take longer than this.
const MAX_LAG: Duration = Duration::from_secs(10);

/// Returns the name and status of each index.
pub(crate) fn index_statuses(server: &Server) -> Vec<(Vec<u8>, SearchIndexStatus)> {
    let catalog = server.last_known_catalog();
    let status = |definition| server.search.find(definition).map(|index| index.status());
    catalog.indexes.values().map(|it| (it.name.clone(), status(it).unwrap_or_default())).collect()
}

/// Returns whether searches would succeed, wait or fail if this node were the leader.
pub(crate) fn node_search_state(server: &Server) -> SearchReadiness {
    let is_loading = matches!(server.catalog_if_loaded(), Ok(None));
    let indexes = index_statuses(server);
    let is_behind = |status: &SearchIndexStatus| {
        status.is_building() || status.pending > MAX_PENDING || status.lag > MAX_LAG
    };
    let is_off = server.config.snapshot().search_indexing == Switch::No;
    if indexes.iter().any(|(_, status)| is_off || status.is_too_large || status.has_failed) {
        SearchReadiness::Unavailable
    } else if is_loading || indexes.iter().any(|(_, status)| is_behind(status)) {
        SearchReadiness::Building
    } else {
        SearchReadiness::Ready
    }
}

/// Returns whether this node is still building the index with this name or alias.
pub(crate) fn is_index_building(server: &Server, name: &[u8]) -> bool {
    let index = server.last_known_catalog().find_index(name).and_then(|it| server.search.find(it));
    index.is_some_and(|index| index.status().is_building())
}

/// Describes the search index that keeps a newly started server from being ready, if any.
///
/// Once the server has become ready, new indexes are ignored, because `FT.CREATE` would otherwise
/// make all nodes unready at the same time. An index is also ignored if waiting for it would not
/// help.
pub(crate) fn startup_not_ready_reason(server: &Server) -> Option<String> {
    if server.search.is_startup_complete() || server.config.snapshot().search_indexing == Switch::No
    {
        return None;
    }
    if matches!(server.catalog_if_loaded(), Ok(None)) {
        return Some("definitions loading".to_owned());
    }
    let building = index_statuses(server).into_iter().find(|(_, status)| status.is_building());
    if building.is_none() {
        server.search.mark_startup_complete();
    }
    building.map(|(name, it)| {
        format!("search index {} building: {} %", name.escape_ascii(), it.percent)
    })
}
