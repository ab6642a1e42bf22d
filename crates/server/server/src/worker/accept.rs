//! Accepts new connections and assigns each to the worker with the fewest connections.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_acl::Login;
use aryavarth_connections::clients::{ClientId, ClientIdAssignment, ConnectionOrigin};
use aryavarth_connections::net::handle::{WorkerHandle, WorkerMessage};
use aryavarth_connections::net::listener::Listener;
use aryavarth_connections::net::socket::Socket;
use aryavarth_connections::net::tunnel::{Tunnel, TunnelOwner};
use aryavarth_connections::session::Session;
use aryavarth_connections::session::handover::SessionHandover;
use aryavarth_keyspace::ReadPreference;
use aryavarth_resp::Reply;
use aryavarth_settings::ReplicaReads;
use mio::{Registry, Token};

use super::FIRST_LISTENER;
use super::connection::Connection;
use super::connections::Connections;

/// Maximum number of connections accepted before the worker attends to other work.
const ACCEPTED_AT_ONCE: usize = 256;

/// The listeners of a worker.
pub(super) struct Acceptor {
    listeners: Vec<Listener>,
    /// Listeners on which an accept has failed. They must be retried, because the connections that
    /// are already pending will not trigger another readiness event.
    failed: BTreeSet<usize>,
}

impl Acceptor {
    pub fn new(mut listeners: Vec<Listener>, registry: &Registry) -> io::Result<Acceptor> {
        for (at, listener) in listeners.iter_mut().enumerate() {
            listener.register(registry, Token(FIRST_LISTENER + at))?;
        }
        Ok(Acceptor { listeners, failed: BTreeSet::new() })
    }

    pub fn accept(&mut self, number: usize, connections: &mut Connections) {
        if connections.server.shared.is_deferring_clients() {
            return;
        }
        for _ in 0..ACCEPTED_AT_ONCE {
            let keepalive = connections.server.config.hot_settings().keepalive();
            // The listeners may have been closed since this event was reported.
            let Some(listener) = self.listeners.get_mut(number) else { return };
            match listener.accept(keepalive) {
                Ok(Some((socket, origin))) => connections.assign_to_worker(socket, origin),
                Ok(None) => {
                    self.failed.remove(&number);
                    return;
                }
                Err(error) => {
                    // Accepting can fail temporarily, for example with too many open files.
                    // Existing connections are unaffected.
                    if self.failed.insert(number) {
                        tracing::warn!(%error, "temporarily unable to accept connections");
                    }
                    return;
                }
            }
        }
        // Schedule another pass, because connections that are still waiting to be accepted will not
        // trigger a new readiness event.
        connections.handle.send(WorkerMessage::Resume);
    }

    pub fn accept_on_all_listeners(&mut self, connections: &mut Connections) {
        (0..self.listeners.len()).for_each(|number| self.accept(number, connections));
    }

    pub fn retry_failed_accepts(&mut self, connections: &mut Connections) {
        self.failed.clone().into_iter().for_each(|number| self.accept(number, connections));
    }

    pub fn stop(&mut self, registry: &Registry) {
        self.listeners.drain(..).for_each(|mut listener| listener.deregister(registry));
    }
}

impl Connections {
    /// Assigns a new connection to the worker with the fewest connections.
    pub(super) fn assign_to_worker(&mut self, mut socket: Socket, origin: ConnectionOrigin) {
        if let Err(refusal) = self.server.admit_connection(&origin) {
            return refuse(&mut socket, &origin, &refusal);
        }
        let workers = self.server.workers.all();
        let count = |worker: &Arc<WorkerHandle>| worker.connection_count().load(Ordering::Relaxed);
        let chosen = (0..workers.len()).min_by_key(|n| count(&workers[*n])).unwrap_or(self.number);
        workers[chosen].connection_count().fetch_add(1, Ordering::Relaxed);
        if chosen == self.number {
            let _ = self.register_connection(None, socket, origin);
        } else {
            workers[chosen].send(WorkerMessage::Connection(socket, origin));
        }
    }

    /// Starts serving a connection that a follower has tunnelled to this node.
    pub(super) fn accept_tunnel(&mut self, tunnel: Tunnel, session: &[u8]) {
        let mut socket = Socket::Tunnel(tunnel);
        let term = self.server.replicated.as_ref().and_then(|it| it.leadership.term());
        let admitted = term.zip(SessionHandover::decode(session)).and_then(|(term, handover)| {
            let login = self.admit_tunnel(&handover);
            let login = login.map_err(|refusal| refuse(&mut socket, &handover.origin, &refusal));
            Some((term, login.ok()?, handover))
        });
        let Some((term, login, handover)) = admitted else {
            self.handle.connection_count().fetch_sub(1, Ordering::Relaxed);
            return;
        };
        let Some(token) =
            self.register_connection(Some(handover.id), socket, handover.origin.clone())
        else {
            return;
        };
        let Connection { socket, session, .. } = &mut self.slab[token];
        handover.apply(session, login, term);
        let owner = TunnelOwner::for_client(session.client());
        if let Socket::Tunnel(tunnel) = socket {
            tunnel.set_owner(owner);
        }
        self.handle_tunnel_ready(owner.client);
    }

    /// Admits a tunnelled connection and returns its login, or the error reply with which to reject
    /// it.
    fn admit_tunnel(&self, handover: &SessionHandover) -> Result<Option<Login>, String> {
        let database = self.server.data.databases().find(handover.database.0.into());
        database.ok_or("ERR DB index is out of range")?;
        self.server.admit_connection(&handover.origin)?;
        Ok(handover.log_in(&self.server.acl)?)
    }

    /// Starts serving a new connection. `kept` is its client ID if another node has already
    /// assigned one.
    pub(super) fn register_connection(
        &mut self,
        kept: Option<ClientId>,
        mut socket: Socket,
        origin: ConnectionOrigin,
    ) -> Option<usize> {
        let token = self.slab.vacant_key();
        if let Err(error) = socket.register(self.poll.registry(), Token(token)) {
            tracing::warn!(%error, "failed to register a connection for polling");
            self.handle.connection_count().fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        // Close a connection that was accepted just before shutdown began. Connections that carry
        // requests from other nodes are exempt, because they close automatically once the requests
        // are answered.
        let closing = self.stopping.is_some() && !matches!(origin, ConnectionOrigin::Node(_));
        let choice = ClientIdAssignment { kept, node: self.server.data.replicated_node_id() };
        let client = self.server.clients.register(choice, origin, socket.fd(), self.number);
        if let ConnectionOrigin::Network { local, .. } = client.origin()
            && kept.is_none()
            && local.port() == self.server.config.snapshot().forward_port
        {
            client.flags().mark_forward_port_client();
        }
        let mut session = Session::new(client, self.server.acl.default_login());
        if closing {
            session.close();
        }
        if let ConnectionOrigin::Server(database) = *session.client().origin() {
            session.configure_as_internal();
            session.select_database(database);
        }
        if self.server.replicated.is_some()
            && self.server.config.snapshot().replica_reads == ReplicaReads::Local
            // The node reports itself as the master to clients of `forward-port`, so those clients
            // must not get stale reads.
            && !session.client().flags().is_forward_port_client()
            && !matches!(session.client().origin(), ConnectionOrigin::Node(_))
        {
            session.set_read_preference(ReadPreference::Local);
        }
        self.tokens.insert(session.client().id(), token);
        let entry = self.slab.insert(Connection::new(socket, session));
        assert_eq!(entry, token, "nothing was inserted in between");
        self.slab[token].log_connect();
        self.mark_ready(token);
        Some(token)
    }
}

/// Sends an error reply to a rejected connection.
fn refuse(socket: &mut Socket, origin: &ConnectionOrigin, refusal: &str) {
    tracing::debug!(address = origin.peer_address(), reason = refusal, "client refused");
    let mut reply = Vec::new();
    Reply::new(&mut reply, aryavarth_resp::Protocol::Two).error(refusal);
    let _ = socket.write(&reply);
}
