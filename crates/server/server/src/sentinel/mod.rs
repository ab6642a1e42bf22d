//! The Sentinel port, through which clients discover the leader of a replicated server using the
//! Redis Sentinel protocol.
//!
//! ```text
//!  Raft group, heartbeats ─▶ overview ─┬─▶ queries: SENTINEL, ROLE, INFO ─▶ connection
//!                                      └─▶ events: changes to the overview ─▶ subscribers
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `overview` | this node's view of the leader and the other nodes |
//! | `events` | turns the differences between two overviews into messages |
//! | `queries` | `SENTINEL`, `ROLE`, `INFO` |
//! | `failover` | `SENTINEL FAILOVER` |
//! | `session` | authentication and all other commands |
//! | `subscriptions` | a client's channels and patterns |
//! | `connection` | a client's buffers and their limits |
//! | `event_loop` | the thread that accepts and serves connections, and publishes events |
//!
//! # Invariants
//! - The port reads no user data. The only thing it can change is the leader, and only for an
//!   authorized user.
//! - The port has its own thread, so it responds while the workers are busy and never delays them.
//! - Both the number of connections and the memory of each are bounded.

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

/// A handle to the thread that serves the Sentinel port. Dropping it stops the thread.
pub struct Sentinel {
    stop: Waker,
    thread: Option<JoinHandle<()>>,
}

impl Sentinel {
    /// Opens the Sentinel port if one is configured.
    pub fn start(server: &Arc<Server>) -> Result<Option<Sentinel>> {
        let config = server.config.snapshot();
        if config.sentinel_port == 0 {
            return Ok(None);
        }
        let tls = server.tls.shared_config().filter(|_| announces_tls(&config));
        let encryption = tls.map_or(Encryption::None, Encryption::Tls);
        let listeners = Listener::bind_all(&config, config.sentinel_port, &encryption)?;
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
            // The thread has no result to check.
            let _ = thread.join();
        }
    }
}

/// Returns whether clients are directed to the TLS port, in which case the Sentinel port uses TLS
/// too.
fn announces_tls(config: &Config) -> bool {
    let announced = config.announce_address.as_ref();
    config.port == 0 || announced.is_some_and(|address| address.port() == config.tls_port)
}
