//! An in-memory connection between a worker and a simulated client.
//!
//! ```text
//!  SimulatedClientSocket ── requests ──▶ SimulatedSocket (the worker's end)
//!                        ◀── replies ───
//! ```
//!
//! Dropping either end closes the connection, but bytes that were already sent can still be read.

use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// The worker's end of a simulated connection.
#[derive(Debug)]
pub struct SimulatedSocket(Arc<Shared>);

/// The client's end of a simulated connection.
#[derive(Debug)]
pub struct SimulatedClientSocket(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    worker: Arc<Notify>,
    client: Notify,
}

#[derive(Debug, Default)]
struct State {
    requests: Vec<u8>,
    replies: Vec<u8>,
    client_left: bool,
    worker_left: bool,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl SimulatedSocket {
    /// Creates both ends of a connection. `worker` is notified when the client sends data or
    /// disconnects.
    pub fn new(worker: Arc<Notify>) -> (SimulatedSocket, SimulatedClientSocket) {
        let state = Mutex::default();
        let client = Notify::new();
        let shared = Arc::new(Shared { state, worker, client });
        (SimulatedSocket(Arc::clone(&shared)), SimulatedClientSocket(shared))
    }

    /// Returns whether a read would return data or end of stream rather than `WouldBlock`.
    pub fn is_readable(&self) -> bool {
        let state = self.0.state();
        !state.requests.is_empty() || state.client_left
    }

    pub fn is_client_disconnected(&self) -> bool {
        self.0.state().client_left
    }

    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.0.state();
        if state.requests.is_empty() && !state.client_left {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = state.requests.len().min(buffer.len());
        buffer[..count].copy_from_slice(&state.requests[..count]);
        state.requests.drain(..count);
        Ok(count)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.state().replies.extend_from_slice(bytes);
        self.0.client.notify_one();
        Ok(bytes.len())
    }
}

impl Drop for SimulatedSocket {
    fn drop(&mut self) {
        self.0.state().worker_left = true;
        self.0.client.notify_one();
    }
}

impl SimulatedClientSocket {
    /// Returns whether the worker has closed the connection.
    pub fn is_closed(&self) -> bool {
        self.0.state().worker_left
    }

    /// Sends bytes. They are lost if the connection is closed.
    pub fn send(&self, bytes: &[u8]) {
        self.0.state().requests.extend_from_slice(bytes);
        self.0.worker.notify_one();
    }

    /// Waits for reply bytes. Returns `None` once the connection is closed and drained.
    pub async fn receive(&self) -> Option<Vec<u8>> {
        loop {
            {
                let mut state = self.0.state();
                if !state.replies.is_empty() {
                    return Some(std::mem::take(&mut state.replies));
                }
                if state.worker_left {
                    return None;
                }
            }
            self.0.client.notified().await;
        }
    }
}

impl Drop for SimulatedClientSocket {
    fn drop(&mut self) {
        self.0.state().client_left = true;
        self.0.worker.notify_one();
    }
}
