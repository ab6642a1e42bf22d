//! Decides whether a command about all keys covers the whole cluster, or the shards of this node.

use aryavarth_data::scope::NEEDS_ALL_SHARDS;

use super::forward::Fanout;
use super::route::{Route, RoutedRequest};
use crate::proxy::keyspace::{KeyspaceCommand, is_cursor_of_cluster};

impl RoutedRequest<'_, '_> {
    /// The route of a command without keys. `None` if this node answers it alone.
    pub(super) fn route_to_all_shards(&self) -> Option<Route> {
        let command = match self.spec.full_name {
            "dbsize" => KeyspaceCommand::Count,
            "keys" => KeyspaceCommand::Keys,
            "scan" => KeyspaceCommand::Scan,
            "randomkey" => KeyspaceCommand::Random,
            "flushall" | "flushdb" => KeyspaceCommand::Flush,
            "info" if self.args.len() == 2 && self.args.is(1, "KEYSPACE") => KeyspaceCommand::Info,
            _ => return None,
        };
        if !self.forwards() {
            return None;
        }
        // A scan ends as it has begun, also on another connection of a pool.
        let cursor = self.args.get(1).filter(|_| command == KeyspaceCommand::Scan);
        let expects_all = || self.session.client().flags().expects_all_shards(&self.server.data);
        if !cursor.and_then(is_cursor_of_cluster).unwrap_or_else(expects_all) {
            return None;
        }
        Some(match self.session.transaction() {
            Some(_) => Route::Refused(NEEDS_ALL_SHARDS),
            None => Route::Scatter(Fanout::AllShards(command)),
        })
    }
}
