//! Wraps the Raft core of one shard in a lock, so that any thread can pass inputs to it.
//!
//! # Invariants
//! - No disk I/O, network I/O or callback runs while the lock is held.
//! - Changes to the lease and the leadership are published before the lock is released, so they are
//!   visible locally before any other node can learn of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::PriorReplicaState;
use aryavarth_raft::{LeaseRenewal, RequestBody, RequestTicket, Response};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::{Notify, watch};

use crate::entry_log::{EntryLog, ShardId};
use crate::error::{Error, Result};
use crate::log::entry_cache::{EntryCache, EntryCacheBudget};
use crate::log::stored::read_persisted_state;
use crate::log::syncer::Syncer;
use crate::network::listener::PeerHandler;
use crate::network::peers::{Peer, Peers};
use crate::network::traffic::TrafficCounter;
use crate::network::wire;
use crate::node::NodeConfig;
use crate::proto;
use crate::raft::admission::{DiskSpaceAdmission, PendingBytes};
use crate::raft::apply_gate::ApplyGate;
use crate::raft::delays::FollowerFeedback;
use crate::raft::disk_space::DiskReport;
use crate::raft::entry::{Outgoing, Raft, Request, approximate_size};
use crate::raft::idle::IdleGroups;
use crate::raft::lease::SharedLease;
use crate::raft::marks::PendingBarriers;
use crate::raft::needed::{self, FirstNeededIndex};
use crate::raft::pledge;
use crate::raft::state::{DeferredActions, ReplicaState};
use crate::raft::status::Leadership;
use crate::raft::stepping_down::transfer_leadership_if_stalled;
use crate::raft::ticker::Ticker;
use crate::raft::timing::Timing;
use crate::runtime::{self, BootInstant};
use crate::security::identity::NodeId;
use crate::snapshot::progress::SnapshotTransfers;
use crate::store::NodeStore;
use crate::watchdog::Watchdog;

/// A callback that sends the response to a peer's request. It must not block.
pub(crate) type Responder = Box<dyn FnOnce(proto::Answer) + Send>;

/// The resources shared by all replicas on a node.
#[derive(Clone)]
pub(crate) struct NodeContext {
    pub node: NodeId,
    pub store: Arc<dyn NodeStore>,
    pub syncer: Syncer,
    pub caches: EntryCacheBudget,
    pub pending_bytes: PendingBytes,
    pub peers: Peers,
    pub traffic: Arc<TrafficCounter>,
    pub timing: Timing,
    pub ticker: Ticker,
    pub idle: IdleGroups,
    pub watchdog: Arc<Watchdog>,
    pub peer_handler: Option<Arc<dyn PeerHandler>>,
}

impl NodeContext {
    pub fn new(
        config: &NodeConfig,
        store: Arc<dyn NodeStore>,
        syncer: Syncer,
        peers: Peers,
        peer_handler: Option<Arc<dyn PeerHandler>>,
    ) -> NodeContext {
        NodeContext {
            node: config.identity.node,
            store,
            syncer,
            caches: EntryCacheBudget::default(),
            pending_bytes: PendingBytes::default(),
            peers,
            traffic: Arc::default(),
            timing: config.timing,
            ticker: Ticker::default(),
            idle: IdleGroups::default(),
            watchdog: Arc::clone(&config.watchdog),
            peer_handler,
        }
    }
}

pub(crate) struct Replica {
    pub shard: ShardId,
    pub node: NodeId,
    pub timing: Timing,
    pub log: Arc<dyn EntryLog>,
    pub store: Arc<dyn NodeStore>,
    pub cache: EntryCache,
    pub admission: DiskSpaceAdmission,
    pub gate: Arc<ApplyGate>,
    pub marks: PendingBarriers,
    /// The last vote and last log entry of this node's previous, since removed, replicas of the
    /// shard. They still restrict how the current replica may vote.
    pub pledge: PriorReplicaState,
    pub transfers: SnapshotTransfers,
    pub needed: FirstNeededIndex,
    pub lease: Arc<SharedLease>,
    pub leadership: watch::Receiver<Leadership>,
    /// The handler that chooses the next leader. It is `None` in this crate's tests.
    pub peer_handler: Option<Arc<dyn PeerHandler>>,
    /// Wakes the writer.
    pub to_write: Notify,
    /// Wakes the applier.
    pub to_apply: Notify,
    /// Held by the writer task until it exits.
    pub writing: Arc<tokio::sync::Mutex<()>>,
    state: Mutex<ReplicaState>,
    /// Whether the leader's last heartbeat reported that this replica is lagging.
    is_behind: AtomicBool,
    /// Notified after every input to the Raft core.
    changed: Notify,
    pub peers: Peers,
    pub traffic: Arc<TrafficCounter>,
    ticker: Ticker,
    idle: IdleGroups,
    watchdog: Arc<Watchdog>,
}

impl Replica {
    /// Opens the replica of `shard` from the store. The replica is inactive until its tasks are
    /// started.
    pub fn open(shard: ShardId, context: &NodeContext) -> Result<Arc<Replica>> {
        let log = context.store.log(shard)?;
        let (stored, backlog) = read_persisted_state(log.as_ref())?;
        let timeouts = context.timing.timeouts();
        let lease = Arc::new(SharedLease::new(timeouts.safe_lease_duration()));
        let now = BootInstant::now().into();
        let mut state =
            ReplicaState::new(Raft::new(context.node, timeouts, stored, now, runtime::random()));
        state.backlog = backlog;
        Ok(Arc::new(Replica {
            shard,
            node: context.node,
            timing: context.timing,
            pledge: log.state().pledge.unwrap_or_default(),
            log,
            store: Arc::clone(&context.store),
            cache: EntryCache::new(&context.caches),
            admission: DiskSpaceAdmission::new(&context.pending_bytes),
            gate: Arc::default(),
            marks: PendingBarriers::default(),
            transfers: SnapshotTransfers::default(),
            needed: FirstNeededIndex::default(),
            lease,
            leadership: state.watch_leadership(),
            peer_handler: context.peer_handler.clone(),
            to_write: Notify::new(),
            to_apply: Notify::new(),
            writing: Arc::default(),
            state: Mutex::new(state),
            is_behind: AtomicBool::new(false),
            changed: Notify::new(),
            peers: context.peers.clone(),
            traffic: Arc::clone(&context.traffic),
            ticker: context.ticker.clone(),
            idle: context.idle.clone(),
            watchdog: Arc::clone(&context.watchdog),
        }))
    }

    /// Locks the replica's state for reading. To pass inputs to the Raft core, use
    /// [`step`](Replica::step) instead.
    pub fn state(&self) -> MutexGuard<'_, ReplicaState> {
        let mut state = self.state.lock();
        self.idle.refresh_replica_state(self.shard, &mut state);
        state
    }

    fn awake_state(&self) -> MutexGuard<'_, ReplicaState> {
        let mut state = self.state.lock();
        self.idle.wake(self.shard, &mut state);
        state
    }

    /// Passes inputs to the Raft core and performs the resulting actions.
    ///
    /// # Errors
    /// Fails if the replica has stopped, for example with [`Error::Stopped`] or [`Error::Fenced`].
    pub fn step<T>(self: &Arc<Self>, input: impl FnOnce(&mut ReplicaState) -> T) -> Result<T> {
        let mut state = self.awake_state();
        if let Some(cause) = &state.stopped {
            return Err(cause.clone());
        }
        state.raft.set_time(BootInstant::now().into());
        state.is_stalled = self.watchdog.current_stall().is_some();
        let result = input(&mut state);
        let actions = state.take_actions(self.shard);
        self.publish(&mut state);
        if let Some(idle) = state.becomes_idle.take() {
            self.idle.mark_idle(self.shard, &mut state, idle, &self.lease);
        }
        let has_work = !state.writes.is_empty() || state.raft.replication_tasks().next().is_some();
        let has_commit_update = state.raft.has_commit_update();
        drop(state);
        if has_work {
            self.to_write.notify_one();
        }
        if has_commit_update {
            self.ticker.schedule_tick(self.shard);
        }
        self.perform(actions);
        Ok(result)
    }

    fn publish(&self, state: &mut ReplicaState) {
        let lease = state.raft.lease_expiry().filter(|_| state.is_ready());
        self.lease.set(lease.map(|until| (state.raft.term(), until)));
        state.publish_leadership();
    }

    fn perform(self: &Arc<Self>, actions: DeferredActions) {
        actions.requests.into_iter().for_each(|request| self.send(request));
        let backlog = actions.backlog.map(|mut backlog| {
            // If corruption keeps this replica from applying entries, report that its backlog takes
            // no time. Otherwise, the leader would throttle writes, which would not help the
            // replica catch up.
            if self.gate.is_blocked() {
                backlog.effect_time = Duration::ZERO;
            }
            wire::encode_backlog(backlog)
        });
        #[cfg(feature = "simulation")]
        let backlog = backlog.filter(|_| {
            !aryavarth::planted::is_planted(aryavarth::planted::PlantedBug::BacklogNotReported)
        });
        for (answer, respond) in actions.answers {
            let answer = wire::encode_response(answer, DiskReport::from_store(&*self.store));
            let stalling = self.watchdog.is_close_to_stalling();
            respond(proto::Answer { backlog, stopping: actions.stopping, stalling, ..answer });
        }
        actions.outcomes.into_iter().for_each(|(done, outcome)| done(outcome));
        self.changed.notify_waiters();
    }

    /// Returns the connections to the member `node`.
    pub fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        let members = Arc::clone(self.state().raft.members());
        self.peers.get(node, members.addresses().get(&node)?).ok()
    }

    /// Sends a request to a peer and passes the response to the Raft core when it arrives.
    pub fn send(self: &Arc<Self>, Outgoing { ticket, request }: Outgoing) {
        let (Some(peer), Ok(encoded)) =
            (self.peer(ticket.to), wire::encode_request(self.shard, &request))
        else {
            return self.handle_response(ticket, 0, None);
        };
        let (link, bytes) = match &request.body {
            RequestBody::Append { entries, .. } => {
                (&peer.entries, entries.iter().map(approximate_size).sum())
            }
            _ => (&peer.urgent, 0),
        };
        let replica = Arc::downgrade(self);
        let on_answer = move |answer| {
            if let Some(replica) = replica.upgrade() {
                replica.handle_response(ticket, bytes, answer);
            }
        };
        let state = self.state();
        let first_needed = needed::min_index_needed_by_followers(&state.raft);
        let behind = matches!(request.body, RequestBody::Heartbeat { .. })
            && state
                .delays
                .follower_lag_if_over_limit(&state.raft, ticket.to, self.timing)
                .is_some();
        drop(state);
        self.traffic.add_sent(encoded.encoded_len() as u64);
        link.send(proto::Request { first_needed, behind, ..encoded }, Box::new(on_answer));
    }

    /// Records the hints that the leader piggybacks on a request: the oldest needed entry, and
    /// whether this replica is lagging.
    pub fn record_leader_hints(&self, request: &proto::Request) {
        self.needed.record_report(request.first_needed);
        if matches!(request.body, Some(proto::request::Body::Heartbeat(_))) {
            self.is_behind.store(request.behind, Ordering::Relaxed);
        }
    }

    pub fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed)
    }

    /// Processes a peer's response. `bytes` is the size of the entries in the request, and
    /// `received` is `None` if the request failed.
    fn handle_response(
        self: &Arc<Self>,
        ticket: RequestTicket,
        bytes: u64,
        received: Option<proto::Answer>,
    ) {
        let answer = received.as_ref().map_or(Response::Refused, wire::decode_response);
        #[cfg(feature = "simulation")]
        let answer = match aryavarth::planted::PlantedBug::CommitMiscounted {
            bug if received.is_none() && aryavarth::planted::is_planted(bug) => Response::Accepted,
            _ => answer,
        };
        let _ = self.step(|state| {
            state.raft.handle_response(ticket, answer);
            if let Some(received) = received.filter(|_| answer != Response::Refused) {
                state.disk_space.record_disk_report(
                    ticket.to,
                    ticket.sent.into(),
                    wire::decode_disk_report(&received),
                );
                let backlog = received.backlog.map(wire::decode_backlog);
                let feedback = FollowerFeedback {
                    backlog,
                    bytes,
                    stopping: received.stopping,
                    has_deferred: answer == Response::Deferred,
                };
                state.delays.record_response(&state.raft, ticket.to, feedback, self.timing);
                transfer_leadership_if_stalled(state, self, ticket.to, &received);
            }
        });
    }

    /// Processes a request from a peer and calls `respond` with the result.
    pub fn receive(self: &Arc<Self>, request: Request, respond: Responder) {
        let respond: Responder = match &request.body {
            RequestBody::Append { entries, .. } => {
                let Some(reservation) = self.admission.admit_entries(&*self.store, entries) else {
                    return respond(wire::encode_response(
                        Response::Deferred,
                        DiskReport::from_store(&*self.store),
                    ));
                };
                Box::new(move |answer| {
                    drop(reservation);
                    respond(answer);
                })
            }
            _ => respond,
        };
        let mut respond = Some(respond);
        let answer = pledge::rejection_for_request(&self.pledge, &request).unwrap_or_else(|| {
            let received = self.step(|state| {
                let reply = state.raft.receive(request);
                respond
                    .take()
                    .into_iter()
                    .for_each(|respond| state.respond_after_sync(reply, respond));
                reply.answer
            });
            received.unwrap_or(Response::Refused)
        });
        self.report_log_conflict(answer);
        // If the callback has not been taken, the request was rejected before it reached the Raft
        // core.
        if let Some(respond) = respond {
            respond(wire::encode_response(answer, DiskReport::from_store(&*self.store)));
        }
    }

    /// Tries to accept a lease renewal and become idle. Returns whether the renewal was accepted.
    pub fn accept_lease_renewal(self: &Arc<Self>, renewal: LeaseRenewal) -> bool {
        let accepted = self.step(|state| {
            state.becomes_idle = state.raft.try_idle_as_follower(renewal);
            state.becomes_idle.is_some()
        });
        let accepted = accepted.unwrap_or(false);
        if accepted {
            // Clear the flag here, because an idle replica no longer receives the heartbeats that
            // normally clear it. The replica cannot be behind, since it has applied all entries.
            self.is_behind.store(false, Ordering::Relaxed);
        }
        accepted
    }

    /// Notifies the peer handler if `answer` indicates that the leader's log conflicts with a
    /// committed entry.
    pub fn report_log_conflict(&self, answer: Response) {
        if let (Response::Contradiction(entry), Some(handler)) = (answer, &self.peer_handler) {
            handler.note_contradiction(self.shard, entry);
        }
    }

    /// Waits until `found` returns a value for the current Raft state.
    ///
    /// # Errors
    /// Fails if the replica has stopped, for example with [`Error::Stopped`] or [`Error::Fenced`].
    pub async fn wait<T>(&self, found: impl Fn(&Raft) -> Option<T>) -> Result<T> {
        loop {
            // Register for notifications before checking the state, so that none is missed.
            let changed = self.changed.notified();
            {
                let state = self.state();
                if let Some(cause) = &state.stopped {
                    return Err(cause.clone());
                }
                if let Some(found) = found(&state.raft) {
                    return Ok(found);
                }
            }
            changed.await;
        }
    }

    /// Waits like [`wait`](Replica::wait), but fails with [`Error::Timeout`] after the given
    /// duration.
    pub async fn wait_within<T>(
        &self,
        within: Duration,
        found: impl Fn(&Raft) -> Option<T>,
    ) -> Result<T> {
        tokio::time::timeout(within, self.wait(found)).await.unwrap_or(Err(Error::Timeout))
    }

    /// Stops the replica because its store has failed.
    pub fn fail(self: &Arc<Self>, cause: &Error) {
        tracing::debug!(shard = %self.shard, "replica stopped: {cause}");
        self.halt(match cause {
            Error::Store(aryavarth::Error::DiskFull { .. }) => Error::StoppedByFullDisk,
            _ => Error::Fenced { cause: cause.to_string() },
        });
    }

    /// Stops the replica without waiting for its tasks to exit. Pending proposals fail with an
    /// unknown outcome.
    pub fn halt(self: &Arc<Self>, cause: Error) {
        let actions = {
            let mut state = self.awake_state();
            let actions = state.stop(cause);
            self.publish(&mut state);
            actions
        };
        self.gate.seal();
        self.to_write.notify_one();
        self.to_apply.notify_one();
        self.perform(actions);
    }

    /// Stops the replica and waits until it has finished writing.
    pub async fn stop(self: &Arc<Self>) {
        self.halt(Error::Stopped);
        drop(self.writing.lock().await);
        self.gate.wait_for_writers().await;
    }
}

/// A guard that stops the replica when one of its tasks exits or panics.
pub(crate) struct HaltOnDrop(pub Arc<Replica>);

impl Drop for HaltOnDrop {
    fn drop(&mut self) {
        self.0.halt(match std::thread::panicking() {
            true => Error::Fenced { cause: "a task of the group panicked".to_owned() },
            false => Error::Stopped,
        });
    }
}
