//! The handle through which other threads communicate with a worker, consisting of a message queue
//! and a waker.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};

use aryavarth_acl::Login;
use aryavarth_keyspace::scope::KeyScope;
use aryavarth_resp::Protocol;
use aryavarth_topology::{Database, NodeId};
use aryavarth_write_path::{BatchId, QueueId};
use parking_lot::Mutex;

use super::peer_requests::PeerRequests;
use super::socket::Socket;
use super::tunnel::Tunnel;
use crate::clients::{ClientId, ConnectionOrigin, PushDelivery, UnblockReply};
use crate::stats::PendingCommandStats;

/// The initial state of a session that executes requests from another node.
#[derive(Default)]
pub struct PeerSessionState {
    /// Restricts which keys are visible to commands that operate on the whole keyspace.
    pub scope: Option<Box<KeyScope>>,
    /// ID of the `WATCH` state that an earlier call saved and that this session resumes.
    pub resumed_watch: Option<u64>,
    /// ID under which the session's `WATCH` state is saved when the peer's call finishes, so that a
    /// later call can restore that state.
    pub parking: Option<u64>,
}

pub enum WorkerMessage {
    /// Hands a newly accepted connection to the worker.
    Connection(Socket, ConnectionOrigin),
    /// Hands over a console connection, optionally with its user and selected database.
    Console(Socket, ConnectionOrigin, Option<(Login, Database)>),
    /// Hands over requests from another node. If `login` is set, they are forwarded on behalf of a
    /// client that is logged in as that user. Otherwise they come from the node itself.
    PeerRequests {
        requests: PeerRequests,
        from: NodeId,
        login: Option<Login>,
        protocol: Protocol,
        database: Database,
        state: PeerSessionState,
    },
    /// Hands over a connection tunneled by a follower, along with its encoded session state.
    Tunnel(Tunnel, Vec<u8>),
    /// The tunnels of these clients have become readable or writable.
    TunnelsReady(Vec<ClientId>),
    /// A client's background job or blocked command has finished.
    Done(JobCompletion),
    /// The records that these clients were waiting for have been read from disk into memory.
    Fetched(Vec<ClientId>),
    /// Asks the worker to reply to a client that was unblocked by `CLIENT UNBLOCK`.
    Unblock(ClientId, UnblockReply),
    /// Asks the worker to serve the clients that are blocked on keys of this write queue.
    ServeWaiters(QueueId),
    /// Asks the worker to continue sending a snapshot to this client.
    Refill(ClientId),
    /// Close this client's connection.
    Kill(ClientId),
    /// The cluster-wide users have changed.
    CheckLogins,
    /// Messages for subscribers.
    Deliver(Vec<PushDelivery>),
    /// Asks the worker to retry its waiting commands.
    Resume,
    /// Asks the worker to finish the requests that it has accepted and then stop.
    Stop,
}

pub struct JobCompletion {
    pub client: ClientId,
    /// The job's reply, encoded as RESP.
    pub reply: Vec<u8>,
    /// The batch that must be committed before the reply is sent.
    pub depends: Option<BatchId>,
    /// Command statistics that still have to be recorded.
    pub unfinished: Option<PendingCommandStats>,
    /// Whether the command had no effect and may be sent again.
    pub may_retry: bool,
}

/// Wakes a worker.
pub enum Waker {
    /// Wakes the worker's `mio` event loop.
    Event(mio::Waker),
    /// Notifies the task that runs the worker in a simulation.
    #[cfg(feature = "simulated-cluster")]
    Task(Arc<tokio::sync::Notify>),
}

pub struct WorkerHandle {
    waker: Waker,
    /// The worker's pending messages, or `None` once it has stopped.
    inbox: Mutex<Option<Vec<WorkerMessage>>>,
    /// Whether to wake the worker when batches complete.
    wakes_on_completion: AtomicBool,
    connections: AtomicUsize,
}

impl WorkerHandle {
    pub fn new(waker: Waker) -> WorkerHandle {
        WorkerHandle {
            waker,
            inbox: Mutex::new(Some(Vec::new())),
            wakes_on_completion: AtomicBool::new(false),
            connections: AtomicUsize::new(0),
        }
    }

    /// Returns the running worker with the fewest connections.
    pub fn least_busy(workers: &[Arc<WorkerHandle>]) -> Option<&Arc<WorkerHandle>> {
        let running = workers.iter().filter(|worker| !worker.has_stopped());
        running.min_by_key(|worker| worker.connections.load(Ordering::Relaxed))
    }

    /// Queues a message and wakes the worker.
    ///
    /// If the worker has stopped, the message is dropped. Dropping a new connection closes it, and
    /// dropping a peer's requests lets that peer resend them.
    pub fn send(&self, message: WorkerMessage) {
        if let Some(inbox) = &mut *self.inbox.lock() {
            inbox.push(message);
        }
        self.wake();
    }

    /// Signals that batches have completed, waking the worker if it is waiting for any.
    #[inline]
    pub fn notify_batches_completed(&self) {
        // This pairs with the fence in `request_completion_wakeup`: either the worker sees the
        // completed batches, or this thread sees that the worker is waiting.
        fence(Ordering::SeqCst);
        if self.wakes_on_completion.swap(false, Ordering::AcqRel) {
            self.wake();
        }
    }

    /// Requests a wakeup when a batch completes. To avoid a lost wakeup, the worker must check for
    /// completed batches after this call.
    #[inline]
    pub fn request_completion_wakeup(&self) {
        self.wakes_on_completion.store(true, Ordering::Release);
        fence(Ordering::SeqCst);
    }

    /// Cancels the request to wake the worker when a batch completes.
    #[inline]
    pub fn cancel_completion_wakeup(&self) {
        self.wakes_on_completion.store(false, Ordering::Release);
    }

    pub fn take_messages(&self) -> Vec<WorkerMessage> {
        let mut inbox = self.inbox.lock();
        inbox.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Marks the worker as stopped and drops its pending messages.
    pub fn mark_stopped(&self) {
        *self.inbox.lock() = None;
    }

    pub fn has_stopped(&self) -> bool {
        self.inbox.lock().is_none()
    }

    /// Returns the worker's connection counter, which includes connections still waiting in its
    /// inbox.
    #[inline]
    pub fn connection_count(&self) -> &AtomicUsize {
        &self.connections
    }

    fn wake(&self) {
        match &self.waker {
            Waker::Event(waker) => {
                // Waking can only fail if the wakeup counter overflows.
                let woken: io::Result<()> = waker.wake();
                debug_assert!(woken.is_ok());
            }
            #[cfg(feature = "simulated-cluster")]
            Waker::Task(task) => task.notify_one(),
        }
    }
}
