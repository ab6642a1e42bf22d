//! Decides whether a keyspace-wide command, such as `KEYS`, covers the whole cluster or only this
//! node's shards.

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_keyspace::error::CommandError;
use aryavarth_keyspace::scope::NEEDS_ALL_SHARDS;

use super::forward::Fanout;
use super::route::{Route, RoutedRequest};
use crate::proxy::keyspace::{KeyspaceCommand, is_cluster_cursor};

const AMBIGUOUS: CommandError = CommandError::text(
    "ERR this connection has sent a command of cluster clients, so it may mean the keys of this node \
     or of all: name it cluster-client for the former, or send RESET for the latter. A server with \
     `forward-port` instead of `routing = forward` needs neither",
);

impl RoutedRequest<'_, '_> {
    /// Returns the route of a command that has no key arguments, or `None` if this node can answer
    /// it without involving other nodes.
    pub(super) fn route_to_all_shards(&self) -> Option<Route> {
        let command = match self.spec.special {
            SpecialCommand::DbSize => KeyspaceCommand::Count,
            SpecialCommand::Keys => KeyspaceCommand::Keys,
            SpecialCommand::Scan => KeyspaceCommand::Scan,
            SpecialCommand::RandomKey => KeyspaceCommand::Random,
            SpecialCommand::FlushAll | SpecialCommand::FlushDb => KeyspaceCommand::Flush,
            SpecialCommand::Info
                if self.args.len() == 2 && self.args.matches_keyword(1, "KEYSPACE") =>
            {
                KeyspaceCommand::Info
            }
            _ => return None,
        };
        if !self.is_forwarding_enabled() {
            return None;
        }
        // The cursor determines whether a scan is local or cluster-wide, so a scan keeps its scope
        // even if it continues on another pooled connection.
        let cursor = self.args.get(1).filter(|_| command == KeyspaceCommand::Scan);
        let flags = self.session.client().flags();
        // These commands give an equivalent result whether the client sends them to a single node
        // or to every node.
        let is_repeatable = matches!(command, KeyspaceCommand::Flush | KeyspaceCommand::Random);
        match cursor.and_then(is_cluster_cursor) {
            Some(true) => {}
            Some(false) => return None,
            None if !flags.expects_single_server_view(&self.server.data) => return None,
            None if flags.may_be_cluster_aware() && !is_repeatable => {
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
