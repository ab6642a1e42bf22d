//! How other threads reach a worker: a queue of messages, and a waker.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};

use aryavarth_acl::Login;
use aryavarth_keyspace::scope::Scope;
use aryavarth_resp::Protocol;
use aryavarth_topology::{Database, NodeId};
use aryavarth_write_path::{BatchId, QueueId};
use parking_lot::Mutex;

use super::peer_requests::PeerRequests;
use super::socket::Socket;
use super::tunnel::Tunnel;
use crate::clients::{ClientId, Delivery, Origin, UnblockReply};
use crate::stats::Unfinished;

/// What the session for the requests of another node begins with.
#[derive(Default)]
pub struct CallState {
    /// The keys that a command about all keys covers.
    pub scope: Option<Box<Scope>>,
    /// The number of the parked watch that it continues.
    pub resumed_watch: Option<u64>,
    /// The number under which its watch is parked in the end.
    pub parking: Option<u64>,
}

pub enum Message {
    /// Serve this connection.
    Connection(Socket, Origin),
    /// Serve a connection of the console, as this user and in this database.
    Console(Socket, Origin, Option<(Login, Database)>),
    /// Serve requests of another node. With a login, the node forwards them for a client with that
    /// user; without one, they are its own.
    PeerRequests {
        requests: PeerRequests,
        from: NodeId,
        login: Option<Login>,
        protocol: Protocol,
        database: Database,
        state: CallState,
    },
    /// Serve a connection that a follower passes on, whose session has this state.
    Tunnel(Tunnel, Vec<u8>),
    /// The tunnels of these clients can be read or written.
    TunnelsReady(Vec<ClientId>),
    /// A job of a connection has finished, or a command that has waited for its keys.
    Done(JobDone),
    /// The records that the requests of these clients have missed are in memory.
    Fetched(Vec<ClientId>),
    /// Answer this client, whose wait for keys was ended by `CLIENT UNBLOCK`.
    Unblock(ClientId, UnblockReply),
    /// Serve the commands that wait for keys of this queue.
    ServeWaiters(QueueId),
    /// Continue with the snapshot that this client receives.
    Refill(ClientId),
    /// Close this client's connection.
    Kill(ClientId),
    /// The cluster-wide users have changed.
    CheckLogins,
    /// Messages for subscribers.
    Deliver(Vec<Delivery>),
    /// Retry commands that wait.
    Resume,
    /// Finish accepted requests, then stop.
    Stop,
}

pub struct JobDone {
    pub client: ClientId,
    /// Encoded as RESP.
    pub reply: Vec<u8>,
    /// The batch that must be committed before the reply is sent.
    pub depends: Option<BatchId>,
    /// Statistics to record.
    pub unfinished: Option<Unfinished>,
    /// Whether the command had no effect and may be sent again.
    pub may_retry: bool,
}

/// Wakes a worker.
pub enum Waker {
    /// An event of its event loop.
    Event(mio::Waker),
    /// A notification of its task, in a simulation.
    #[cfg(feature = "simulated-cluster")]
    Task(Arc<tokio::sync::Notify>),
}

pub struct WorkerHandle {
    waker: Waker,
    /// `None` once the worker has stopped.
    inbox: Mutex<Option<Vec<Message>>>,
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

    /// The running worker with the fewest connections.
    pub fn least_busy(workers: &[Arc<WorkerHandle>]) -> Option<&Arc<WorkerHandle>> {
        let running = workers.iter().filter(|worker| !worker.has_ended());
        running.min_by_key(|worker| worker.connections.load(Ordering::Relaxed))
    }

    /// Sends a message. If the worker has stopped, the message is dropped. That closes a new
    /// connection, and lets another node send its requests again.
    pub fn send(&self, message: Message) {
        if let Some(inbox) = &mut *self.inbox.lock() {
            inbox.push(message);
        }
        self.wake();
    }

    /// Wakes the worker after batches have completed, if it waits for some.
    #[inline]
    pub fn completed(&self) {
        // With the fence of `wake_on_completion`: either the worker sees the batches, or this sees
        // that the worker waits.
        fence(Ordering::SeqCst);
        if self.wakes_on_completion.swap(false, Ordering::AcqRel) {
            self.wake();
        }
    }

    /// From now on, completed batches wake the worker. It must check afterwards which have
    /// completed.
    #[inline]
    pub fn wake_on_completion(&self) {
        self.wakes_on_completion.store(true, Ordering::Release);
        fence(Ordering::SeqCst);
    }

    /// Completed batches no longer wake the worker.
    #[inline]
    pub fn ignore_completion(&self) {
        self.wakes_on_completion.store(false, Ordering::Release);
    }

    pub fn take(&self) -> Vec<Message> {
        let mut inbox = self.inbox.lock();
        inbox.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Called when the worker has stopped.
    pub fn end(&self) {
        *self.inbox.lock() = None;
    }

    pub fn has_ended(&self) -> bool {
        self.inbox.lock().is_none()
    }

    /// Connections of the worker, including those on their way to it.
    #[inline]
    pub fn connections(&self) -> &AtomicUsize {
        &self.connections
    }

    fn wake(&self) {
        match &self.waker {
            Waker::Event(waker) => {
                // Waking fails only if the worker was woken too often to count.
                let woken: io::Result<()> = waker.wake();
                debug_assert!(woken.is_ok());
            }
            #[cfg(feature = "simulated-cluster")]
            Waker::Task(task) => task.notify_one(),
        }
    }
}
