//! The event loop that serves the Sentinel port.
//!
//! ```text
//!  poll ─▶ read cluster state ─▶ publish events ─▶ accept connections ─▶ serve each connection
//! ```
//!
//! Every reply is based on a freshly read overview of the cluster. While clients are connected, the
//! loop also wakes every [`WATCH_INTERVAL`] to publish events, because nothing signals the expiry
//! of a lease.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::net::listener::Listener;
use aryavarth_settings::Config;
use mio::{Events, Poll, Token, Waker};

use super::connection::{Connection, NextPoll};
use super::events::EventPublisher;
use super::eviction::choose_connection_to_evict;
use super::failover::FailoverHandler;
use super::overview::ClusterOverview;
use super::queries::SentinelQueryHandler;
use super::session::{SentinelContext, Session};
use crate::server::Server;

/// How often the cluster state is polled, which bounds the delay of an event.
const WATCH_INTERVAL: Duration = Duration::from_millis(20);
/// Backoff after a failed accept, for example when there are too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum number of connections that a listener accepts before existing ones are served.
const ACCEPTS_PER_TURN: usize = 32;

/// The token of the shutdown waker. Tokens above `LISTENERS` are connection IDs, which are never
/// reused.
const STOP: Token = Token(0);
const LISTENERS: Token = Token(1);

const PROTECTED: &str = "DENIED The server is in protected mode, and accepts only clients on its \
    own machine: set `requirepass`, or `protected-mode = false` if the network is yours alone";

pub struct EventLoop {
    server: Arc<Server>,
    poll: Poll,
    listeners: Vec<Listener>,
    connections: BTreeMap<Token, Connection>,
    last_token: Token,
    /// The poll tokens of the sockets that must be served even without a new I/O event, each with
    /// the time at which it is due.
    due: BTreeMap<Token, Duration>,
    announcer: EventPublisher,
}

impl EventLoop {
    /// Creates the event loop, along with a waker that stops it.
    pub fn new(
        server: Arc<Server>,
        mut listeners: Vec<Listener>,
    ) -> io::Result<(EventLoop, Waker)> {
        let poll = Poll::new()?;
        let stop = Waker::new(poll.registry(), STOP)?;
        for listener in &mut listeners {
            listener.register(poll.registry(), LISTENERS)?;
        }
        let event_loop = EventLoop {
            server,
            poll,
            listeners,
            connections: BTreeMap::new(),
            last_token: LISTENERS,
            due: BTreeMap::new(),
            announcer: EventPublisher::default(),
        };
        Ok((event_loop, stop))
    }

    pub fn run(mut self) {
        let process = format!(
            "process_id:{}\r\nrun_id:{}\r\ntcp_port:{}\r\n",
            std::process::id(),
            self.server.instance.run_id,
            self.server.config.snapshot().sentinel_port
        );
        let failovers = FailoverHandler::new(Arc::clone(&self.server));
        let mut events = Events::with_capacity(256);
        let mut password = self.server.config.snapshot().sentinel_password.clone();
        while !self.due.contains_key(&STOP) {
            match self.poll.poll(&mut events, self.timeout()) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    return tracing::error!(%error, "Sentinel port failed");
                }
                _ => self.due.extend(events.iter().map(|event| (event.token(), Duration::ZERO))),
            }
            let config = self.server.config.snapshot();
            if password != config.sentinel_password {
                // Close all connections, because this port has no `CLIENT KILL` to end sessions
                // that used the old password.
                password = config.sentinel_password.clone();
                self.connections.clear();
            }
            let overview = self
                .server
                .cluster
                .as_deref()
                .map(ClusterOverview::from_cluster)
                .unwrap_or_default();
            let changes =
                self.announcer.update_and_collect_events(&overview, &config.sentinel_name);
            if !changes.is_empty() {
                self.connections.retain(|_, connection| connection.publish(&changes));
            }
            let now = clock::monotonic_now();
            if self.due.get(&LISTENERS).is_some_and(|time| *time <= now) {
                self.accept(&config, now);
            }
            let env = SentinelContext {
                queries: SentinelQueryHandler { overview: &overview, names: &config.sentinel_name },
                password: config.sentinel_password.reveal(),
                failed_logins: &self.server.acl.failed_logins,
                failovers: Some(&failovers),
                process: &process,
                clients: self.connections.len(),
                now,
            };
            self.due.retain(|token, time| {
                if *token <= LISTENERS || *time > now {
                    return true;
                }
                let Some(connection) = self.connections.get_mut(token) else { return false };
                match connection.process_requests(&env) {
                    NextPoll::At(next) => {
                        *time = next;
                        return true;
                    }
                    NextPoll::OnEvent => {}
                    NextPoll::Never => drop(self.connections.remove(token)),
                }
                false
            });
        }
    }

    /// Returns how long the loop may block waiting for an event.
    fn timeout(&self) -> Option<Duration> {
        let due = self.due.values().min().map(|time| time.saturating_sub(clock::monotonic_now()));
        let watch = (!self.connections.is_empty()).then_some(WATCH_INTERVAL);
        due.into_iter().chain(watch).min()
    }

    fn accept(&mut self, config: &Config, now: Duration) {
        self.due.remove(&LISTENERS);
        let keepalive = config.tcp_keepalive.positive_duration();
        for listener in 0..self.listeners.len() {
            for accepted in 1..=ACCEPTS_PER_TURN {
                let (mut socket, origin) = match self.listeners[listener].accept(keepalive) {
                    Ok(Some(connection)) => connection,
                    Ok(None) => break,
                    Err(error) => {
                        tracing::debug!(%error, "Sentinel port cannot accept a connection");
                        self.due.insert(LISTENERS, now + ACCEPT_BACKOFF);
                        break;
                    }
                };
                if accepted == ACCEPTS_PER_TURN {
                    self.due.insert(LISTENERS, now);
                }
                self.last_token.0 += 1;
                let token = self.last_token;
                if socket.register(self.poll.registry(), token).is_err() {
                    continue;
                }
                let session = Session::new(token.0 as u64, origin.address());
                let mut connection = Connection::new(socket, session, now);
                if !origin.is_local() && self.server.is_in_protected_mode() {
                    connection.close_with_error(PROTECTED);
                }
                if self.connections.len() >= config.sentinel_maxclients as usize
                    && let Some(victim) = choose_connection_to_evict(&self.connections)
                {
                    self.connections.remove(&victim);
                }
                self.connections.insert(token, connection);
                self.due.insert(token, now);
            }
        }
    }
}
