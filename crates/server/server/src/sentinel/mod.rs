//! The Sentinel port: it names the leader of a replicated server in the protocol of Redis Sentinel.
//!
//! ```text
//!  Raft group, heartbeats ─▶ overview ─┬─▶ queries: SENTINEL, ROLE, INFO ─▶ connection
//!                                      └─▶ events: what differs from before ─▶ subscribers
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `overview` | the leader and the other nodes, as this node knows them |
//! | `events` | the differences between two overviews, as messages |
//! | `queries` | `SENTINEL`, `ROLE`, `INFO` |
//! | `failover` | `SENTINEL FAILOVER` |
//! | `session` | all other commands, and the login |
//! | `subscriptions` | the channels and patterns of a client |
//! | `connection` | the bytes of a client, and their limits |
//! | `event_loop` | the thread: it accepts and serves connections, and publishes events |
//!
//! # Invariants
//! - The port changes only the leader, for a user with the permission. It reads no data of clients.
//! - It has a thread of its own: it answers while the workers are busy, and delays none of them.
//! - The memory of a connection is bounded, and so is the number of connections.

mod connection;
mod event_loop;
mod events;
mod eviction;
mod failover;
#[cfg(feature = "simulation")]
pub(crate) mod fuzzing;
mod overview;
mod queries;
mod session;
mod subscriptions;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::thread::JoinHandle;

use aryavarth_connections::net::listener::{Encryption, Listener};
use aryavarth_settings::Config;
use mio::Waker;

use self::event_loop::EventLoop;
use crate::error::{Error, Result};
use crate::server::Server;

/// The thread of the Sentinel port. It stops when this is dropped.
pub struct Sentinel {
    stop: Waker,
    thread: Option<JoinHandle<()>>,
}

impl Sentinel {
    /// Opens the port, if the settings name one.
    pub fn start(server: &Arc<Server>) -> Result<Option<Sentinel>> {
        let config = server.config.current();
        if config.sentinel_port == 0 {
            return Ok(None);
        }
        let tls = server.tls.shared().filter(|_| announces_tls(&config));
        let encryption = tls.map_or(Encryption::None, Encryption::Tls);
        let listeners = Listener::on_all(&config, config.sentinel_port, &encryption)?;
        let (event_loop, stop) = EventLoop::new(Arc::clone(server), listeners)
            .map_err(Error::io("create an event loop"))?;
        let thread = std::thread::Builder::new()
            .name("aryavarth-sentinel".to_owned())
            .spawn(move || event_loop.run())
            .map_err(Error::io("start a thread"))?;
        let tls = matches!(encryption, Encryption::Tls(_));
        tracing::info!(port = config.sentinel_port, tls, "Sentinel port open");
        Ok(Some(Sentinel { stop, thread: Some(thread) }))
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        if let (Ok(()), Some(thread)) = (self.stop.wake(), self.thread.take()) {
            // The thread returns nothing.
            let _ = thread.join();
        }
    }
}

/// Whether clients are sent to the port with TLS. Then the Sentinel port has TLS, too.
fn announces_tls(config: &Config) -> bool {
    let announced = config.announce_address.as_ref();
    config.port == 0 || announced.is_some_and(|address| address.port() == config.tls_port)
}
