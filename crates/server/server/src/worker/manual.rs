//! A worker without a thread. A test or a fuzzer feeds its only connection and runs it step by
//! step.

use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::clients::ConnectionOrigin;
use aryavarth_connections::net::socket::Socket;
use mio::Events;
use mio::net::UnixStream as Watched;

use super::{Worker, prepare_workers};
use crate::dispatch::WaitCondition;
use crate::error::{Error, Result};
use crate::server::Server;

/// Time after which a busy connection counts as hanging.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long a round waits for other threads, such as the committer.
const WAIT: Duration = Duration::from_millis(1);

/// The reason why a connection has no work to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdleReason {
    /// The connection is waiting for more input.
    Listening,
    /// The connection is waiting for a deadline, a key, or eviction.
    Blocked,
    /// The connection has been closed.
    Closed,
}

/// A worker with one connection, and the client's end of it.
pub(crate) struct ManualWorker {
    worker: Worker,
    events: Events,
    peer: UnixStream,
    output: Vec<u8>,
}

impl ManualWorker {
    /// Creates the only worker of `server`.
    pub(crate) fn new(server: &Arc<Server>) -> Result<ManualWorker> {
        let failed = || Error::io("create an event loop");
        let (poll, handle) = prepare_workers(&server.workers, 1)?.remove(0);
        let worker = Worker::new(0, Arc::clone(server), poll, handle, Vec::new());
        let (peer, socket) = UnixStream::pair().map_err(failed())?;
        peer.set_nonblocking(true).map_err(failed())?;
        socket.set_nonblocking(true).map_err(failed())?;
        let mut worker = worker.map_err(failed())?;
        let socket = Socket::Unix(Watched::from_std(socket));
        worker.connections.assign_to_worker(socket, ConnectionOrigin::File("peer".into()));
        Ok(ManualWorker { worker, events: Events::with_capacity(16), peer, output: Vec::new() })
    }

    /// Sends bytes and runs the worker until it is idle.
    ///
    /// # Panics
    /// Panics if the worker does not become idle.
    pub(crate) fn send(&mut self, mut bytes: &[u8]) -> IdleReason {
        loop {
            match self.peer.write(bytes) {
                Ok(sent) => bytes = &bytes[sent..],
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // The server has closed the connection.
                Err(_) => bytes = &[],
            }
            let idle_state = self.complete();
            if bytes.is_empty() || idle_state != IdleReason::Listening {
                return idle_state;
            }
        }
    }

    /// Sends a short request and has the worker evaluate it, without waiting for the reply.
    #[cfg(test)]
    pub(crate) fn send_without_waiting(&mut self, bytes: &[u8]) {
        self.peer.write_all(bytes).expect("a few bytes have room");
        // Poll twice, because the bytes may arrive only with the second event.
        (0..2).for_each(|_| self.run_round(Duration::ZERO));
    }

    /// Takes the reply bytes received so far.
    pub(crate) fn take_output(&mut self) -> Vec<u8> {
        self.run_round(Duration::ZERO);
        std::mem::take(&mut self.output)
    }

    /// Closes the client's side of the connection and returns all remaining replies.
    ///
    /// # Panics
    /// Panics if the worker does not become idle.
    pub(crate) fn finish(mut self) -> (Vec<u8>, IdleReason) {
        // The shutdown call fails if the server has already closed the connection.
        let _ = self.peer.shutdown(Shutdown::Write);
        let idle_state = self.complete();
        (std::mem::take(&mut self.output), idle_state)
    }

    fn complete(&mut self) -> IdleReason {
        let begun = clock::monotonic_now();
        let mut wait = Duration::ZERO;
        // Run an extra round even if the worker looks idle, because an event may still be pending.
        for looks in 0.. {
            self.run_round(wait);
            match self.idle_state() {
                Some(idle_state) if looks > 1 => return idle_state,
                Some(_) => {}
                None if self.worker.connections.ready.is_empty() => wait = WAIT,
                None => wait = Duration::ZERO,
            }
            assert!(clock::monotonic_now().saturating_sub(begun) < TIMEOUT, "the connection hangs");
        }
        unreachable!("it returns or hangs")
    }

    /// Runs one event loop iteration. `longest` is the maximum time to wait for events.
    fn run_round(&mut self, longest: Duration) {
        self.worker.poll_once(&mut self.events, longest).expect("polling for events works");
        self.worker.server.jobs.run_queued_inline(&self.worker.server);
        self.receive();
    }

    fn receive(&mut self) {
        let mut buffer = [0; 16 << 10];
        // Read until the socket is empty, closed, or reports an error.
        while let Ok(length @ 1..) = self.peer.read(&mut buffer) {
            self.output.extend_from_slice(&buffer[..length]);
        }
    }

    /// Returns why the connection is idle, or `None` if it still has work to do.
    fn idle_state(&self) -> Option<IdleReason> {
        let Some((_, connection)) = self.worker.connections.slab.iter().next() else {
            return Some(IdleReason::Closed);
        };
        let is_idle =
            !connection.listed && !connection.awaits && connection.output.pending_bytes() == 0;
        match connection.blocked_on {
            None if is_idle => Some(IdleReason::Listening),
            // All jobs have finished by now, so the client must be waiting for replicas.
            Some(WaitCondition::Job)
                if is_idle && self.worker.server.primary.upkeep.lock().is_some() =>
            {
                Some(IdleReason::Blocked)
            }
            Some(
                WaitCondition::Until(_)
                | WaitCondition::Pause(_)
                | WaitCondition::Keys(_)
                | WaitCondition::Eviction { .. },
            ) if is_idle => Some(IdleReason::Blocked),
            _ => None,
        }
    }
}
