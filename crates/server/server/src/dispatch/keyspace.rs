//! Decides whether a command about all keys covers the whole cluster, or the shards of this node.

use aryavarth_acl::spec::Special;
use aryavarth_keyspace::error::CommandError;
use aryavarth_keyspace::scope::NEEDS_ALL_SHARDS;

use super::forward::Fanout;
use super::route::{Route, RoutedRequest};
use crate::proxy::keyspace::{KeyspaceCommand, is_cursor_of_cluster};

const AMBIGUOUS: CommandError = CommandError::text(
    "ERR this connection has sent a command of cluster clients, so it may mean the keys of this node \
     or of all: name it cluster-client for the former, or send RESET for the latter. A server with \
     `forward-port` instead of `routing = forward` needs neither",
);

impl RoutedRequest<'_, '_> {
    /// The route of a command without keys. `None` if this node answers it alone.
    pub(super) fn route_to_all_shards(&self) -> Option<Route> {
        let command = match self.spec.special {
            Special::DbSize => KeyspaceCommand::Count,
            Special::Keys => KeyspaceCommand::Keys,
            Special::Scan => KeyspaceCommand::Scan,
            Special::RandomKey => KeyspaceCommand::Random,
            Special::FlushAll | Special::FlushDb => KeyspaceCommand::Flush,
            Special::Info if self.args.len() == 2 && self.args.is(1, "KEYSPACE") => {
                KeyspaceCommand::Info
            }
            _ => return None,
        };
        if !self.forwards() {
            return None;
        }
        // A scan ends as it has begun, also on another connection of a pool.
        let cursor = self.args.get(1).filter(|_| command == KeyspaceCommand::Scan);
        let flags = self.session.client().flags();
        // Repeated at each node, these have the same result as once.
        let is_repeatable = matches!(command, KeyspaceCommand::Flush | KeyspaceCommand::Random);
        match cursor.and_then(is_cursor_of_cluster) {
            Some(true) => {}
            Some(false) => return None,
            None if !flags.expects_all_shards(&self.server.data) => return None,
            None if flags.may_ask_each_node() && !is_repeatable => {
                return Some(Route::Refused(AMBIGUOUS));
            }
            None => {}
        }
        Some(match self.session.transaction() {
            Some(_) => Route::Refused(NEEDS_ALL_SHARDS),
            None => Route::Scatter(Fanout::AllShards(command)),
        })
    }
}
