//! Keeps the connections that have sent `SHUTDOWN` open until the shutdown is complete.
//!
//! `SHUTDOWN` has no reply, so the client waits for the connection to close. Redis only closes it
//! after writing the RDB file, and scripts rely on this when they go on to copy the file or start
//! another server. This server saves after its workers have stopped, so the workers hand these
//! sockets to this module instead of closing them.

use std::collections::HashSet;

use aryavarth_connections::clients::ClientId;
use aryavarth_connections::net::socket::Socket;
use parking_lot::Mutex;

/// The clients that are waiting for the shutdown to complete.
#[derive(Default)]
pub(crate) struct ShutdownWaiters(Mutex<State>);

#[derive(Default)]
struct State {
    /// The connected clients that have sent `SHUTDOWN`.
    requested: HashSet<ClientId>,
    /// The sockets kept open until shutdown completes. Sockets are only kept while there is a
    /// [`HeldSocketsGuard`] that will close them. Otherwise, this is `None`.
    held: Option<Vec<Socket>>,
}

/// A guard that closes the held sockets on drop.
pub(crate) struct HeldSocketsGuard<'c>(&'c ShutdownWaiters);

impl ShutdownWaiters {
    /// Keeps the sockets of clients that are waiting for the shutdown open until the returned guard
    /// is dropped.
    pub fn keep_sockets_open(&self) -> HeldSocketsGuard<'_> {
        self.0.lock().held = Some(Vec::new());
        HeldSocketsGuard(self)
    }

    /// Records that a client has sent `SHUTDOWN`.
    pub fn add(&self, client: ClientId) {
        self.0.lock().requested.insert(client);
    }

    /// Closes the socket of a connection that has ended, unless its client waits for the shutdown.
    pub fn close_unless_waiting(&self, client: ClientId, mut socket: Socket, is_stopping: bool) {
        let mut state = self.0.lock();
        let waits = state.requested.remove(&client) && is_stopping;
        let is_direct = matches!(socket, Socket::Tcp(_) | Socket::Unix(_) | Socket::Tls(_));
        match &mut state.held {
            Some(held) if waits && is_direct => held.push(socket),
            _ => {
                drop(state);
                socket.close();
            }
        }
    }
}

impl Drop for HeldSocketsGuard<'_> {
    fn drop(&mut self) {
        let held = self.0.0.lock().held.take();
        held.into_iter().flatten().for_each(|mut socket| socket.close());
    }
}
