//! The second stage of dispatch: decides whether a command runs on this node, goes to another node,
//! or must wait.
//!
//! ```text
//!  keys in one slot? ─ yes ─▶ who leads the slot's shard?
//!      │ no                     ├─ this node ────▶ run, then confirm the leadership
//!      ▼                        ├─ another node ─▶ MOVED slot host:port
//!  CROSSSLOT                    └─ unknown ──────▶ wait for a leader; CLUSTERDOWN on timeout
//! ```
//!
//! A command that writes nothing does not go through the log, so a deposed leader could answer it
//! with stale data. The leader's lease is therefore checked both before the command is evaluated
//! and, in `confirm`, afterwards. Writes are tied to the Raft term instead.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_acl::spec::flags::{Categories, Flags};
use aryavarth_base::clock;
use aryavarth_connections::net::OutputBuffer;
use aryavarth_connections::session::Session;
use aryavarth_connections::session::waiting::{RequiredLeadership, ShardLeadershipTerm};
use aryavarth_keyspace::error::{CommandError, LOADING, RESERVED_KEY_ERROR};
use aryavarth_keyspace::handles::access::ReadSource;
use aryavarth_keyspace::scope::KeyScope;
use aryavarth_keyspace::{ReadPreference, RequestOrigin};
use aryavarth_node::{ServingStatus, reserved};
use aryavarth_replication::{ReadPolicy, Timeout};
use aryavarth_resp::Args;
use aryavarth_settings::{Reads, Routing};
use aryavarth_topology::{NodeId, ShardId, Slot};
use aryavarth_write_path::{QueueId, TermReadiness};

use super::evaluate::{ConnectionAction, HaltReason};
use super::forward::{Fanout, split_by_shard};
use super::replicated::{self, Router};
use super::wait::WaitCondition;
use crate::command::RegisteredCommand;
use crate::command::cluster::no_cluster_error;
use crate::proxy::scatter::ShardKeyGroup;
use crate::run::RequestExecutor;
use crate::search::status;
use crate::server::Server;

/// How long a command waits for its shard to have a leader.
const LEADER_TIMEOUT: Timeout = Timeout::from_secs(2);
/// Delay before retrying a request that raced with a shard split, a new term, or a follower
/// applying log entries.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(2);
/// Maximum time between routing attempts. Periodic retries are needed because a route can change
/// without any event, merely because a timeout expires. This happens, for example, when a leader is
/// isolated.
const LONGEST_SLEEP: Duration = Duration::from_millis(100);

pub(crate) enum Route {
    Here(RequiredLeadership),
    /// Route the request again after the given wait.
    Later(WaitCondition),
    /// Forward the request to the leader of this shard.
    Forward(ShardId),
    /// Split the request and forward the parts to the leaders of several shards.
    Scatter(Fanout),
    Refused(CommandError),
}

/// The location of a command's keys within the cluster.
pub(super) enum KeyLocation {
    /// The command has no keys.
    Nowhere,
    /// All keys are in this slot, or at least in this shard.
    Slot(ShardId, Slot),
    /// The keys are in several shards, and the command can be split.
    Shards(Vec<ShardKeyGroup>),
    /// The route does not depend on the keys.
    Decided(Route),
}

impl RequestExecutor<'_> {
    /// Routes a request. If the request is to run on this node, returns the shard leadership that
    /// this node must hold for it.
    #[inline(always)]
    pub(super) fn route(
        &mut self,
        session: &mut Session,
        output: &mut OutputBuffer,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
    ) -> Result<RequiredLeadership, HaltReason> {
        if self.server.cluster.is_none() {
            return match spec.key_indexes(&args).any(|key| reserved::is_reserved(&args[key])) {
                true => Err(RESERVED_KEY_ERROR.into()),
                false => Ok(RequiredLeadership::None),
            };
        }
        let flow = match RoutedRequest::new(self, session, spec, args).route() {
            Route::Here(needed) => return Ok(needed),
            Route::Later(wait) => ConnectionAction::Retry(wait),
            Route::Forward(shard) => {
                self.authorize_queued_commands(session)?;
                RoutedRequest::new(self, session, spec, args).forward(shard)
            }
            Route::Scatter(parts) => RoutedRequest::new(self, session, spec, args).scatter(parts),
            Route::Refused(error) => {
                self.reject_misrouted_request(session, output, spec, &error);
                ConnectionAction::Next
            }
        };
        Err(HaltReason::Flow(flow))
    }
}

/// A request whose command has been resolved. Its methods choose the node that serves the request,
/// forward the request if necessary, and confirm leadership after it has run.
pub(super) struct RoutedRequest<'r, 's> {
    pub turn: &'r mut RequestExecutor<'s>,
    pub server: &'s Arc<Server>,
    pub session: &'r mut Session,
    pub spec: &'static RegisteredCommand,
    pub args: Args<'r>,
}

impl<'r, 's> RoutedRequest<'r, 's> {
    #[inline]
    pub fn new(
        turn: &'r mut RequestExecutor<'s>,
        session: &'r mut Session,
        spec: &'static RegisteredCommand,
        args: Args<'r>,
    ) -> Self {
        RoutedRequest { server: turn.server, turn, session, spec, args }
    }

    /// Decides where a command runs in a cluster.
    fn route(&mut self) -> Route {
        #[cfg(feature = "simulated-cluster")]
        if let Some(needed) = self.session.wait_state_mut().clear_delayed() {
            return Route::Here(needed);
        }
        if self.server.is_starting()
            && self.session.request_origin() == RequestOrigin::Client
            && !self.spec.flags.contains(Flags::LOADING)
        {
            return Route::Refused(LOADING);
        }
        // Read the split count before the slot map, so that a concurrent split is detected.
        let splits = self.splits();
        let route = match self.slot_of() {
            Err(error) => Route::Refused(error),
            Ok(KeyLocation::Decided(route)) => route,
            Ok(KeyLocation::Nowhere) if self.misses_keys() => {
                wait_for_route(self.server, self.session)
            }
            Ok(KeyLocation::Nowhere) => Route::Here(RequiredLeadership::None),
            Ok(KeyLocation::Shards(parts)) => Route::Scatter(Fanout::Keys(parts)),
            Ok(KeyLocation::Slot(..)) if self.is_queued_for_forwarding() => {
                Route::Here(RequiredLeadership::None)
            }
            Ok(KeyLocation::Slot(shard, slot)) => match self.admit((shard, slot), splits) {
                Route::Here(RequiredLeadership::None) => {
                    self.turn.access.set_read_source(ReadSource::Follower);
                    let reads_several = self.spec.key_indexes(&self.args).nth(1).is_some()
                        || may_read_repeatedly(self.spec)
                        || self.session.wait_state().needs_replica_lock();
                    match reads_several {
                        true => self.lock_replica((shard, slot)),
                        false => Route::Here(RequiredLeadership::None),
                    }
                }
                route => route,
            },
        };
        let route = match route {
            Route::Refused(CommandError::NoLeader) if self.router().is_some() => {
                replicated::route_without_leader(self.server, self.session)
            }
            route => route,
        };
        if !matches!(route, Route::Later(_)) {
            self.session.wait_state_mut().end_leader_wait();
        }
        #[cfg(feature = "simulated-cluster")]
        let route = self.delay_read(route);
        route
    }

    /// Returns the router for client requests on a replicated server. Requests from other nodes use
    /// ordinary cluster routing.
    #[inline]
    fn router(&self) -> Option<Router<'s>> {
        Router::for_server(self.server)
            .filter(|_| self.session.request_origin() == RequestOrigin::Client)
    }

    /// Returns the number of shard splits that this node knows about.
    fn splits(&self) -> u32 {
        self.server.cluster.as_deref().map_or(0, |cluster| cluster.shards.slots().split_count())
    }

    /// Randomly delays a read after its lease check, to simulate the thread being descheduled.
    #[cfg(feature = "simulated-cluster")]
    fn delay_read(&mut self, route: Route) -> Route {
        let Route::Here(needed @ RequiredLeadership::Of(..)) = route else { return route };
        let Some(host) = aryavarth_replication::simulation::Host::current() else { return route };
        if self.spec.needs_lock()
            || self.session.is_in_transaction()
            || !host.random().is_multiple_of(8)
        {
            return route;
        }
        self.session.wait_state_mut().mark_delayed(needed);
        let longest = if host.random().is_multiple_of(4) { 600 } else { 5 };
        let span = Duration::from_millis(host.random() % longest);
        Route::Later(WaitCondition::Until(clock::monotonic_now() + span))
    }

    fn slot_of(&mut self) -> Result<KeyLocation, CommandError> {
        let Some(cluster) = &self.server.cluster else { return Ok(KeyLocation::Nowhere) };
        if self.spec.key_indexes(&self.args).any(|key| reserved::is_reserved(&self.args[key])) {
            return Err(RESERVED_KEY_ERROR);
        }
        if let Some(router) = self.router() {
            return Ok(router.route_command(self.session, self.spec, self.args));
        }
        let map = cluster.shards.slots();
        if map.max_shards().is_none() {
            let has_keys = self.spec.special != SpecialCommand::Exec
                && self.spec.key_indexes(&self.args).next().is_some();
            return if has_keys {
                Err(no_cluster_error(self.server.cluster.as_deref()))
            } else {
                Ok(KeyLocation::Nowhere)
            };
        }
        if self.spec.special == SpecialCommand::Exec
            && self.session.transaction().is_none_or(|it| it.has_errors())
        {
            // This `EXEC` will be rejected anyway, so it does not need to be routed.
            return Ok(KeyLocation::Nowhere);
        }
        let (queued, watched) = match self.spec.special {
            SpecialCommand::Exec => (self.session.queued_keys(), Some(self.session.watched_keys())),
            _ => (Vec::new(), None),
        };
        let keys = self.spec.key_names(&self.args).chain(queued);
        let watched = || {
            watched.into_iter().flat_map(|keys| keys.iter()).map(|(_, key, _)| Slot::for_key(key))
        };
        let mut slots = keys.map(Slot::for_key);
        let Some(first) = slots.next().or_else(|| watched().next()) else {
            return Ok(self
                .route_to_all_shards()
                .map_or(KeyLocation::Nowhere, KeyLocation::Decided));
        };
        let shard = map.owner_of(first);
        // Watched keys may be in other slots, but must belong to the same shard so that writes to
        // them go through the same log.
        if watched().any(|slot| map.owner_of(slot) != shard) {
            return Err(CROSS_SLOT);
        }
        let by_shard =
            self.is_forwarding_enabled() || self.session.request_origin() != RequestOrigin::Client;
        if slots.all(|slot| slot == first || (by_shard && map.owner_of(slot) == shard)) {
            return Ok(KeyLocation::Slot(shard, first));
        }
        let alone = !self.session.is_in_transaction();
        let parts =
            (by_shard && alone).then(|| split_by_shard(self.spec, self.args, map)).flatten();
        parts.map(KeyLocation::Shards).ok_or(CROSS_SLOT)
    }

    /// Returns whether a keyspace-wide command would omit the keys of a shard that this node leads
    /// but cannot currently serve.
    fn misses_keys(&self) -> bool {
        let is_of_leaders = self.session.read_preference() == ReadPreference::Leader
            || self.spec.flags.contains(Flags::WRITE);
        let is_about_all = match self.spec.special {
            SpecialCommand::Exec => {
                self.session.queued_commands().any(|(it, _)| it.is_about_all_keys)
            }
            _ => !self.session.is_in_transaction() && self.spec.is_about_all_keys,
        };
        is_about_all
            // Skip this check when serving part of a cluster-wide command, because the coordinating
            // node verifies that all shards were covered.
            && self.session.client().flags().restricted_scope().is_none()
            && is_of_leaders
            && (KeyScope::leads_unavailable_shard(&self.server.data)
                || self.server.sharded_cluster().is_some_and(|it| it.advertises_stale_leadership()))
    }

    /// Returns whether this session's commands are forwarded to the leader rather than redirected.
    pub(super) fn is_forwarding_enabled(&self) -> bool {
        let routing = self.session.client().flags().routing(&self.server.data);
        (routing == Routing::Forward || self.session.is_console())
            && self.session.request_origin() == RequestOrigin::Client
            && self.server.replicated.is_none()
    }

    /// Returns whether the command belongs to a transaction that will later be forwarded as a
    /// whole, so that this node only needs to queue it. A `WATCH` inside the transaction is also
    /// handled (and rejected) locally, because the leader does not know about the transaction yet.
    fn is_queued_for_forwarding(&self) -> bool {
        self.session.is_in_transaction()
            && (!self.spec.runs_in_multi || self.spec.special == SpecialCommand::Watch)
            && self.is_forwarding_enabled()
    }

    /// Decides whether this node may serve the shard, or whether the request must wait or go to
    /// another node.
    fn admit(&mut self, (shard, slot): (ShardId, Slot), splits: u32) -> Route {
        let Some(cluster) = &self.server.cluster else {
            return Route::Here(RequiredLeadership::None);
        };
        if cluster.shards.slots().owner_of(slot) != shard {
            return retry_after_delay(self.server, self.session);
        }
        let local = cluster.shards.get(shard);
        match local.serving_status() {
            ServingStatus::Leads(_) if self.misses_keys() => {
                wait_for_route(self.server, self.session)
            }
            ServingStatus::Leads(lease) => {
                let needed =
                    RequiredLeadership::Of(ShardLeadershipTerm { shard, term: lease.term, splits });
                // Treat `EXEC` as a read, so that leadership is confirmed with a quorum before it
                // runs. This cannot be left until later, because `EXEC` cannot be rerun.
                let reads = self.spec.special == SpecialCommand::Exec
                    || self.spec.flags.contains(Flags::READONLY);
                if reads
                    && self.server.config.hot_settings().read_confirmation_mode()
                        == Reads::ReadIndex
                    && !self.session.wait_state_mut().take_leader_confirmation(shard)
                {
                    return self.confirm_leadership(shard);
                }
                if self.spec.needs_lock() {
                    let queue_id = QueueId::from_shard(shard);
                    // Lock the queue before checking whether writes to the shard are paused.
                    // Otherwise, a leadership transfer could pause writes and find the queue idle
                    // between this check and the write.
                    let state = self.turn.access.lock_queue(queue_id);
                    if local.are_writes_paused() {
                        self.turn.access.release_queue();
                        return wait_for_route(self.server, self.session);
                    }
                    if state.begin_term(lease.term) == TermReadiness::Pending {
                        self.turn.access.release_queue();
                        return retry_after_delay(self.server, self.session);
                    }
                }
                if self.server.replicated.is_none() {
                    cluster.shards.count_command(slot);
                }
                Route::Here(needed)
            }
            ServingStatus::Elsewhere(_) | ServingStatus::Unsure
                if self.may_read_from_follower() && !self.awaits_index() =>
            {
                self.route_to_local_replica((shard, slot))
            }
            // If no quorum of the shard is reachable, wait instead of redirecting. The last known
            // leader may be down, and no new one can be elected.
            ServingStatus::Elsewhere(_) | ServingStatus::Absent
                if !cluster.views.latest_view().has_reachable_quorum(shard) =>
            {
                wait_for_route(self.server, self.session)
            }
            ServingStatus::Elsewhere(node) => self.redirect_or_forward((shard, slot), node),
            ServingStatus::Unsure => wait_for_route(self.server, self.session),
            ServingStatus::Absent => {
                let view = cluster.views.latest_view();
                match view.leaders.get(&shard) {
                    Some(node) if view.myself != Some(*node) => {
                        self.redirect_or_forward((shard, slot), *node)
                    }
                    _ => wait_for_route(self.server, self.session),
                }
            }
        }
    }

    /// Returns whether the command is a search that the leader should answer because this follower
    /// is still building the index.
    fn awaits_index(&self) -> bool {
        self.spec.uses_search_indexes()
            && self.router().is_some()
            && self.session.can_be_handed_over()
            && self.args.get(1).is_some_and(|name| status::is_index_building(self.server, name))
    }

    /// Redirects the client to another node, or forwards the command.
    pub(super) fn redirect_or_forward(
        &mut self,
        (shard, slot): (ShardId, Slot),
        node: NodeId,
    ) -> Route {
        if let Some(router) = self.router() {
            return router.tunnel_to_leader(self.session, node);
        }
        let Some(cluster) = &self.server.cluster else {
            return wait_for_route(self.server, self.session);
        };
        let view = cluster.views.latest_view();
        let Some(address) = view.client_address(node) else {
            return wait_for_route(self.server, self.session);
        };
        let host = address.host();
        let port = address.port();
        // Subscriptions cannot be forwarded, because messages are delivered on the connection that
        // subscribed.
        if !self.is_forwarding_enabled() || self.spec.subscribes {
            let moved = format!("MOVED {slot} {host}:{port}");
            return Route::Refused(CommandError::Retry(moved.into()));
        }
        if self.spec.special == SpecialCommand::Exec
            && self.session.queued_commands().any(|(it, _)| it.changes_session())
        {
            return Route::Refused(CommandError::text(
                "ERR a transaction with AUTH, HELLO, CLIENT, HIMPORT, READONLY, READWRITE or SELECT is not passed on: \
                 connect to the node that leads the keys' shard",
            ));
        }
        Route::Forward(shard)
    }

    /// Asks a quorum to confirm that this node is still the leader, and schedules a retry of the
    /// command.
    pub(super) fn confirm_leadership(&mut self, shard: ShardId) -> Route {
        let Some(cluster) = &self.server.cluster else {
            return wait_for_route(self.server, self.session);
        };
        let Some(group) = cluster.shards.get(shard).group() else {
            return wait_for_route(self.server, self.session);
        };
        let confirmation = self.session.wait_state_mut().request_leader_confirmation(shard);
        let work = async move {
            if group.read_barrier(ReadPolicy::ReadIndex).await.is_ok() {
                confirmation.mark_confirmed();
            }
        };
        self.server.jobs.retry_after_task(&cluster.runtime, self.turn.worker(), self.session, work);
        Route::Later(WaitCondition::Job)
    }
}

/// Returns whether the command may read a key several times, as a script can.
fn may_read_repeatedly(spec: &RegisteredCommand) -> bool {
    spec.categories.contains(Categories::SCRIPTING)
}

/// Schedules a retry of the command for when the routing changes, or rejects the command if its
/// [timeout has expired](time_left).
#[cold]
pub(super) fn wait_for_route(server: &Server, session: &mut Session) -> Route {
    match time_left(server, session) {
        Some(left) => await_route_change(server, session, left),
        None => Route::Refused(CommandError::NoLeader),
    }
}

/// Retries the command after [`RETRY_DELAY`], or rejects it if it has timed out. Unlike
/// [`wait_for_route`], this does not wait for a route change.
pub(super) fn retry_after_delay(server: &Server, session: &mut Session) -> Route {
    match time_left(server, session) {
        Some(_) => Route::Later(WaitCondition::Until(clock::monotonic_now() + RETRY_DELAY)),
        None => Route::Refused(CommandError::NoLeader),
    }
}

/// Returns how much of [`LEADER_TIMEOUT`] remains, or `None` if it has elapsed. Also returns `None`
/// inside a transaction that has already failed, because otherwise each of its pipelined commands
/// would wait for the full timeout.
fn time_left(server: &Server, session: &mut Session) -> Option<Duration> {
    if session.transaction().is_some_and(|transaction| transaction.has_errors()) {
        return None;
    }
    let waited = session.wait_state_mut().record_leader_wait(clock::monotonic_now());
    server.cluster_timing().scale(LEADER_TIMEOUT).checked_sub(waited).filter(|left| !left.is_zero())
}

/// Waits until the cluster's routing has changed.
///
/// Changes are counted from the session's previous wait, not from the start of this request. This
/// can cause one unnecessary retry, but it means that only requests that wait have to read the
/// change counter.
pub(super) fn await_route_change(
    server: &Server,
    session: &mut Session,
    remaining_time: Duration,
) -> Route {
    let count = server
        .cluster
        .as_ref()
        .map_or(0, |cluster| cluster.shards.route_change_signal().change_count());
    let changes = session.wait_state_mut().swap_route_change_count(count);
    let until = clock::monotonic_now() + remaining_time.min(LONGEST_SLEEP);
    Route::Later(WaitCondition::NoRoute { changes, until })
}

const CROSS_SLOT: CommandError =
    CommandError::text("CROSSSLOT Keys in request don't hash to the same slot");
