//! The Raft core of one shard behind a lock. Any thread may pass an input to it.
//!
//! # Invariants
//! - No disk, socket or callback is used while the lock is held.
//! - The lease and the leadership are published before the lock is released. So they have changed
//!   before any other node can learn of the change.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::Pledge;
use aryavarth_raft::{Body, Renewal, Response, Ticket};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::{Notify, watch};

use crate::entry_log::{EntryLog, ShardId};
use crate::error::{Error, Result};
use crate::log::entry_cache::{EntryCache, EntryCaches};
use crate::log::stored::read_stored;
use crate::log::syncer::Syncer;
use crate::network::listener::PeerHandler;
use crate::network::peers::{Peer, Peers};
use crate::network::traffic::TrafficCounter;
use crate::network::wire;
use crate::node::NodeConfig;
use crate::proto;
use crate::raft::admission::{Admission, PendingBytes};
use crate::raft::apply_gate::Gate;
use crate::raft::delays::Feedback;
use crate::raft::disk_space::DiskReport;
use crate::raft::entry::{Outgoing, Raft, Request, weight};
use crate::raft::idle::IdleGroups;
use crate::raft::lease::SharedLease;
use crate::raft::marks::Marks;
use crate::raft::needed::{self, Needed};
use crate::raft::pledge;
use crate::raft::state::{Actions, State};
use crate::raft::status::Leadership;
use crate::raft::stepping_down::hand_over_if_stalled;
use crate::raft::ticker::Ticker;
use crate::raft::timing::Timing;
use crate::runtime::{self, Moment};
use crate::security::identity::NodeId;
use crate::snapshot::progress::Transfers;
use crate::store::NodeStore;
use crate::watchdog::Watchdog;

/// Called with the answer to the request of a peer. It must not block.
pub(crate) type Respond = Box<dyn FnOnce(proto::Answer) + Send>;

/// What all replicas of a node share.
#[derive(Clone)]
pub(crate) struct NodeContext {
    pub node: NodeId,
    pub store: Arc<dyn NodeStore>,
    pub syncer: Syncer,
    pub caches: EntryCaches,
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
            caches: EntryCaches::default(),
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
    pub admission: Admission,
    pub gate: Arc<Gate>,
    pub marks: Marks,
    /// The promises of earlier replicas on this node.
    pub pledge: Pledge,
    pub transfers: Transfers,
    pub needed: Needed,
    pub lease: Arc<SharedLease>,
    pub leadership: watch::Receiver<Leadership>,
    /// Chooses the next leader. `None` in tests of this crate.
    pub peer_handler: Option<Arc<dyn PeerHandler>>,
    /// Wakes the writer.
    pub to_write: Notify,
    /// Wakes the applier.
    pub to_apply: Notify,
    /// Held by the writer until it ends.
    pub writing: Arc<tokio::sync::Mutex<()>>,
    state: Mutex<State>,
    /// What the last heartbeat of a leader has said.
    is_behind: AtomicBool,
    /// Notified after each step.
    changed: Notify,
    pub peers: Peers,
    pub traffic: Arc<TrafficCounter>,
    ticker: Ticker,
    idle: IdleGroups,
    watchdog: Arc<Watchdog>,
}

impl Replica {
    /// Opens the replica of `shard` in the store. It does nothing until its tasks run.
    pub fn open(shard: ShardId, context: &NodeContext) -> Result<Arc<Replica>> {
        let log = context.store.log(shard)?;
        let (stored, backlog) = read_stored(log.as_ref())?;
        let timeouts = context.timing.timeouts();
        let lease = Arc::new(SharedLease::new(timeouts.trusted_lease()));
        let now = Moment::now().into();
        let mut state =
            State::new(Raft::new(context.node, timeouts, stored, now, runtime::random()));
        state.backlog = backlog;
        Ok(Arc::new(Replica {
            shard,
            node: context.node,
            timing: context.timing,
            pledge: log.state().pledge.unwrap_or_default(),
            log,
            store: Arc::clone(&context.store),
            cache: EntryCache::new(&context.caches),
            admission: Admission::new(&context.pending_bytes),
            gate: Arc::default(),
            marks: Marks::default(),
            transfers: Transfers::default(),
            needed: Needed::default(),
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

    /// Locks the state, to read it. Inputs to the core need [`step`](Replica::step).
    pub fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        self.idle.update(self.shard, &mut state);
        state
    }

    fn awake_state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        self.idle.wake(self.shard, &mut state);
        state
    }

    /// Passes inputs to the core, and performs its outputs.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Fenced`].
    pub fn step<T>(self: &Arc<Self>, input: impl FnOnce(&mut State) -> T) -> Result<T> {
        let mut state = self.awake_state();
        if let Some(cause) = &state.stopped {
            return Err(cause.clone());
        }
        state.raft.set_time(Moment::now().into());
        state.is_stalled = self.watchdog.stall().is_some();
        let result = input(&mut state);
        let actions = state.take_actions(self.shard);
        self.publish(&mut state);
        if let Some(idle) = state.becomes_idle.take() {
            self.idle.enter(self.shard, &mut state, idle, &self.lease);
        }
        let has_work = !state.writes.is_empty() || state.raft.deliveries().next().is_some();
        let has_commit_update = state.raft.has_commit_update();
        drop(state);
        if has_work {
            self.to_write.notify_one();
        }
        if has_commit_update {
            self.ticker.tick_soon(self.shard);
        }
        self.perform(actions);
        Ok(result)
    }

    fn publish(&self, state: &mut State) {
        let lease = state.raft.lease().filter(|_| state.is_ready());
        self.lease.set(lease.map(|until| (state.raft.term(), until)));
        state.publish_leadership();
    }

    fn perform(self: &Arc<Self>, actions: Actions) {
        actions.requests.into_iter().for_each(|request| self.send(request));
        let backlog = actions.backlog.map(|mut backlog| {
            // A replica with a corrupt log is behind, but slower writes would not help it.
            if self.gate.is_blocked() {
                backlog.effect_time = Duration::ZERO;
            }
            wire::backlog(backlog)
        });
        #[cfg(feature = "simulation")]
        let backlog = backlog.filter(|_| {
            !aryavarth::planted::is_planted(aryavarth::planted::Planted::BacklogNotReported)
        });
        for (answer, respond) in actions.answers {
            let answer = wire::answer(answer, DiskReport::of(&*self.store));
            let stalling = self.watchdog.is_stalling();
            respond(proto::Answer { backlog, stopping: actions.stopping, stalling, ..answer });
        }
        actions.outcomes.into_iter().for_each(|(done, outcome)| done(outcome));
        self.changed.notify_waiters();
    }

    /// The connections to a member.
    pub fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        let members = Arc::clone(self.state().raft.members());
        self.peers.get(node, members.addresses().get(&node)?).ok()
    }

    /// Sends a request, and passes its answer to the core.
    pub fn send(self: &Arc<Self>, Outgoing { ticket, request }: Outgoing) {
        let (Some(peer), Ok(encoded)) = (self.peer(ticket.to), wire::request(self.shard, &request))
        else {
            return self.note_answer(ticket, 0, None);
        };
        let (link, bytes) = match &request.body {
            Body::Append { entries, .. } => (&peer.entries, entries.iter().map(weight).sum()),
            _ => (&peer.urgent, 0),
        };
        let replica = Arc::downgrade(self);
        let on_answer = move |answer| {
            if let Some(replica) = replica.upgrade() {
                replica.note_answer(ticket, bytes, answer);
            }
        };
        let state = self.state();
        let first_needed = needed::report(&state.raft);
        let behind = matches!(request.body, Body::Heartbeat { .. })
            && state.delays.of(&state.raft, ticket.to, self.timing).is_some();
        drop(state);
        self.traffic.add_sent(encoded.encoded_len() as u64);
        link.send(proto::Request { first_needed, behind, ..encoded }, Box::new(on_answer));
    }

    /// Takes from a request what is not for the core.
    pub fn note_reports(&self, request: &proto::Request) {
        self.needed.note_report(request.first_needed);
        if matches!(request.body, Some(proto::request::Body::Heartbeat(_))) {
            self.is_behind.store(request.behind, Ordering::Relaxed);
        }
    }

    pub fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed)
    }

    /// The request had so many `bytes` of entries.
    fn note_answer(self: &Arc<Self>, ticket: Ticket, bytes: u64, received: Option<proto::Answer>) {
        let answer = received.as_ref().map_or(Response::Refused, wire::to_answer);
        #[cfg(feature = "simulation")]
        let answer = match aryavarth::planted::Planted::CommitMiscounted {
            bug if received.is_none() && aryavarth::planted::is_planted(bug) => Response::Accepted,
            _ => answer,
        };
        let _ = self.step(|state| {
            state.raft.answered(ticket, answer);
            if let Some(received) = received.filter(|_| answer != Response::Refused) {
                state.disk_space.note(
                    ticket.to,
                    ticket.sent.into(),
                    wire::to_disk_report(&received),
                );
                let backlog = received.backlog.map(wire::to_backlog);
                let feedback = Feedback { backlog, bytes, stopping: received.stopping };
                state.delays.note(&state.raft, ticket.to, feedback, self.timing);
                hand_over_if_stalled(state, self, ticket.to, &received);
            }
        });
    }

    /// Processes the request of a peer.
    pub fn receive(self: &Arc<Self>, request: Request, respond: Respond) {
        let respond: Respond = match &request.body {
            Body::Append { entries, .. } => {
                let Some(reservation) = self.admission.admit_entries(&*self.store, entries) else {
                    return respond(wire::answer(Response::Deferred, DiskReport::of(&*self.store)));
                };
                Box::new(move |answer| {
                    drop(reservation);
                    respond(answer);
                })
            }
            _ => respond,
        };
        let mut respond = Some(respond);
        let answer = pledge::refusal(&self.pledge, &request).unwrap_or_else(|| {
            let received = self.step(|state| {
                let reply = state.raft.receive(request);
                respond.take().into_iter().for_each(|respond| state.hold(reply, respond));
                reply.answer
            });
            received.unwrap_or(Response::Refused)
        });
        self.report_contradiction(answer);
        // The core has not seen the request.
        if let Some(respond) = respond {
            respond(wire::answer(answer, DiskReport::of(&*self.store)));
        }
    }

    /// Accepts a renewal and becomes idle, or returns false.
    pub fn renew(self: &Arc<Self>, renewal: Renewal) -> bool {
        let accepted = self.step(|state| {
            state.becomes_idle = state.raft.idle_follower(renewal);
            state.becomes_idle.is_some()
        });
        let accepted = accepted.unwrap_or(false);
        if accepted {
            // It has applied all entries, and gets no more heartbeats of its own.
            self.is_behind.store(false, Ordering::Relaxed);
        }
        accepted
    }

    /// Notifies the node if this answer says that a leader contradicts a committed entry.
    pub fn report_contradiction(&self, answer: Response) {
        if let (Response::Contradiction(entry), Some(handler)) = (answer, &self.peer_handler) {
            handler.note_contradiction(self.shard, entry);
        }
    }

    /// Waits until `found` returns a value.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Fenced`].
    pub async fn wait<T>(&self, found: impl Fn(&Raft) -> Option<T>) -> Result<T> {
        loop {
            // From here on no notification is missed.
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

    /// As [`wait`](Replica::wait), or [`Error::Timeout`].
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

    /// Stops the replica. Proposals without an answer have an unknown outcome. Its tasks end soon.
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

    /// Stops the replica, and waits until it writes nothing any more.
    pub async fn stop(self: &Arc<Self>) {
        self.halt(Error::Stopped);
        drop(self.writing.lock().await);
        self.gate.wait_quiet().await;
    }
}

/// Stops a replica when one of its tasks ends, also by a panic.
pub(crate) struct HaltOnDrop(pub Arc<Replica>);

impl Drop for HaltOnDrop {
    fn drop(&mut self) {
        self.0.halt(match std::thread::panicking() {
            true => Error::Fenced { cause: "a task of the group panicked".to_owned() },
            false => Error::Stopped,
        });
    }
}
