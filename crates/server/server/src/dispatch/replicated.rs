//! Decides which node of a replicated server runs a client's command.
//!
//! ```text
//!  PING AUTH HELLO SELECT INFO ROLE CLUSTER …   run on this node, even if there is no leader
//!  all other commands                           run on the leader; a follower tunnels the
//!                                               connection to the leader from then on
//! ```
//!
//! After `READONLY`, reads and administrative commands stay on this node.
//!
//! # Invariant
//! - A connection is served by one leader in one term. It is closed when that term ends, because
//!   its watched keys, subscriptions and cached values would be invalid under the next leader.

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{CommandProperties, ExecutingNode, SpecialCommand};
use aryavarth_base::clock;
use aryavarth_connections::net::tunnel::TunnelOwner;
use aryavarth_connections::session::Session;
use aryavarth_connections::session::handover::SessionHandover;
use aryavarth_keyspace::ReadPreference;
use aryavarth_keyspace::error::CommandError;
use aryavarth_node::ClusterHandle;
use aryavarth_replication::Timeout;
use aryavarth_resp::Args;
use aryavarth_topology::{Mode, NodeId, Slot};

use super::route::{KeyLocation, Route, await_route_change, wait_for_route};
use super::wait::WaitCondition;
use crate::command::RegisteredCommand;
use crate::command::cluster::no_cluster_error;
use crate::command::connection::has_invalid_credentials;
use crate::proxy::replicated::{ReplicatedServerState, SHARD};
use crate::scripting::Scripting;
use crate::server::Server;

/// How long a command waits for a leader. The timeout is longer than in a sharded cluster, where
/// clients retry automatically.
const LEADER_TIMEOUT: Timeout = Timeout::from_secs(5);

const NO_LEADER: CommandError =
    CommandError::retry("MASTERDOWN No leader: this node cannot reach a majority of the nodes");
const NOT_REPLICATED: CommandError =
    CommandError::text("ERR This node belongs to a sharded cluster: start it with --cluster");
const SHUTDOWN_IN_TUNNEL: CommandError = CommandError::text(
    "ERR This connection is passed on to the leader: send SHUTDOWN on a new connection",
);

/// The state that a command needs, which determines the node on which it can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    /// The command needs only the node that the client is connected to.
    Node,
    /// A `CLUSTER` administration command, which runs on the node that the client is connected to.
    Operation,
    /// The command needs state kept by the leader, such as channels, scripts, clients or settings.
    Leader,
    /// The command reads or writes keys.
    Data,
}

fn need(scripting: &Scripting, session: &Session, spec: &RegisteredCommand) -> Need {
    if !spec.key_specs.is_empty() || spec.is_about_all_keys {
        return Need::Data;
    }
    if spec.special == SpecialCommand::Exec
        && session.transaction().is_some_and(|it| !it.has_errors())
    {
        return Need::Data;
    }
    if spec.has_property(CommandProperties::MANAGES_CLUSTER) {
        return Need::Operation;
    }
    let has_chosen_node = matches!(session.read_preference(), ReadPreference::Replicas { .. });
    match spec.runs_on {
        ExecutingNode::LeaderOfKeys => Need::Data,
        ExecutingNode::Leader => Need::Leader,
        ExecutingNode::Node => Need::Node,
        // A follower also runs scripts for the clients that read from it. While a script is running
        // on this node, commands that target the running script are therefore handled locally.
        ExecutingNode::NodeWithScript if scripting.running.longest_running().is_some() => {
            Need::Node
        }
        _ if has_chosen_node && spec.flags.contains(Flags::ADMIN) => Need::Node,
        _ => Need::Leader,
    }
}

/// Routes a single command on a node of a replicated server.
pub(super) struct Router<'s> {
    pub server: &'s Server,
    pub cluster: &'s ClusterHandle,
    pub replicated: &'s ReplicatedServerState,
}

impl<'s> Router<'s> {
    /// Returns a router for `server`, or `None` if the server is not replicated.
    #[inline]
    pub fn for_server(server: &'s Server) -> Option<Router<'s>> {
        let replicated = server.replicated.as_ref()?;
        let cluster = server.cluster.as_deref()?;
        Some(Router { server, cluster, replicated })
    }

    /// Determines where a command runs. All keys are treated as belonging to the same slot.
    pub fn route_command(
        &self,
        session: &mut Session,
        spec: &RegisteredCommand,
        args: Args<'_>,
    ) -> KeyLocation {
        let leadership = &self.replicated.leadership;
        if session.bound_term().is_some_and(|term| !leadership.is_leader_in_term(term)) {
            return KeyLocation::Decided(close(session));
        }
        let need = need(&self.server.scripting, session, spec);
        if matches!(need, Need::Node | Need::Operation) {
            return self.locate_on_node(session, spec, args, need);
        }
        if let Err(error) = self.check_mode(session) {
            return KeyLocation::Decided(Route::Refused(error));
        }
        if !session.has_run_leader_command()
            && let Some(term) = leadership.term()
        {
            session.bind_to_leader_term(term);
        }
        match need {
            Need::Data => KeyLocation::Slot(SHARD, Slot::for_key(b"")),
            _ if session.has_run_leader_command() => KeyLocation::Nowhere,
            _ => KeyLocation::Decided(match leadership.remote_leader() {
                Some(leader) => self.tunnel_to_leader(session, leader),
                None => wait_for_route(self.server, session),
            }),
        }
    }

    fn locate_on_node(
        &self,
        session: &mut Session,
        spec: &RegisteredCommand,
        args: Args<'_>,
        need: Need,
    ) -> KeyLocation {
        let leadership = &self.replicated.leadership;
        if session.is_tunnelled() && spec.special == SpecialCommand::Shutdown {
            return KeyLocation::Decided(Route::Refused(SHUTDOWN_IN_TUNNEL));
        }
        match need {
            Need::Operation => session.mark_as_operator(),
            _ => session.record_local_command(|| leadership.term()),
        }
        // Retry a failed login on the leader. The leader may know users that this node does not,
        // either because they were created recently or because they come from the leader's own ACL
        // file.
        if matches!(spec.special, SpecialCommand::Auth | SpecialCommand::Hello)
            && let Some(leader) = leadership.remote_leader()
            && has_invalid_credentials(&self.server.acl, spec, args)
        {
            return KeyLocation::Decided(self.tunnel_to_leader(session, leader));
        }
        KeyLocation::Nowhere
    }

    /// Checks that the cluster is a replicated server, in which a single shard holds all keys. If
    /// the cluster turns out to be sharded, the check fails, and this node will shut down shortly.
    fn check_mode(&self, session: &Session) -> Result<(), CommandError> {
        if session.has_run_leader_command() && self.cluster.shards.slots().split_count() == 0 {
            return Ok(());
        }
        match self.cluster.views.latest_view().topology.as_ref().map(|topology| topology.mode()) {
            Some(Mode::Replicated) if self.cluster.shards.slots().split_count() == 0 => Ok(()),
            Some(_) => Err(NOT_REPLICATED),
            None => Err(no_cluster_error(self.server.cluster.as_deref())),
        }
    }

    /// Tunnels the connection to the leader, starting with the current request.
    pub fn tunnel_to_leader(&self, session: &mut Session, leader: NodeId) -> Route {
        if !session.can_be_handed_over() {
            return close(session);
        }
        let Router { server, cluster, replicated } = self;
        let link =
            replicated.to_leader.get_or_connect(cluster, replicated, &server.workers, leader);
        let owner = TunnelOwner::for_client(session.client());
        if let Some(tunnel) =
            link.and_then(|link| link.open(owner, &SessionHandover::encode(session)))
        {
            session.attach_tunnel(tunnel);
            Route::Later(WaitCondition::Tunnel)
        } else {
            wait_for_route(self.server, session)
        }
    }
}

/// Routes a command for which no leader has been found yet. After a timeout, the command is
/// rejected and the connection is closed, so that the client tries another node.
pub(super) fn route_without_leader(server: &Server, session: &mut Session) -> Route {
    let now = clock::monotonic_now();
    let waited = session.wait_state().leader_wait_time(now);
    let timeout = server.cluster_timing().scale(LEADER_TIMEOUT);
    if let Some(waited) = waited.filter(|waited| *waited < timeout) {
        return await_route_change(server, session, timeout - waited);
    }
    session.close();
    Route::Refused(NO_LEADER)
}

/// Closes a connection without running its request, which makes Sentinel clients look for the new
/// leader. Some of them would retry forever if they got an error reply instead.
fn close(session: &mut Session) -> Route {
    session.close();
    Route::Later(WaitCondition::Until(clock::monotonic_now()))
}
