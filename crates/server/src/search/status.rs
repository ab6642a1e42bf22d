//! The states of the defined indexes on this node, for `INFO`, metrics and readiness.

use aryavarth_indexer::Status;
use aryavarth_settings::Switch;

use crate::server::Server;

/// The name and the status of each index.
pub(crate) fn of_indexes(server: &Server) -> Vec<(Vec<u8>, Status)> {
    let catalog = server.known_catalog();
    let status = |definition| server.search.find(definition).map(|index| index.status());
    catalog.indexes.values().map(|it| (it.name.clone(), status(it).unwrap_or_default())).collect()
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
