//! The admin endpoint, which serves health checks, metrics and the web console over HTTP on a
//! separate address.
//!
//! The endpoint starts before the store is opened, so that health probes are answered even during a
//! long startup. It runs on a dedicated thread to stay independent of client traffic.
//!
//! ```text
//!  start: listen ─▶ "starting" ── the store opens ──▶ set_server(server) ─▶ metrics
//!  stop:  "ending" until the store is closed
//!
//!  each connection: accept ─▶ read one request ─▶ send the response ─▶ close
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `pages` | the HTTP routes |
//! | `console` | the web console |
//! | `hosts` | the host names that the endpoint accepts |
//! | `health` | the health checks |
//! | `status` | the JSON object served at `/status` |
//! | `shards` | this node's replicas, as reported in `/status` |
//! | `probe` | an HTTP client for health checks |
//! | `plain_text` | the metrics format for older collectors |
//! | `metrics` | the metrics served at `/metrics` |
//!
//! # Invariants
//! - Threads that serve clients never wait for this module. It modifies the server only through
//!   commands issued by a user who has logged in to the console.
//! - Every connection is closed within [`CONNECTION_TIMEOUT`]. If there are too many, the oldest is
//!   closed early.

mod console;
mod health;
mod hosts;
mod metrics;
mod pages;
mod plain_text;
mod probe;
mod shards;
mod status;

#[cfg(feature = "simulated-cluster")]
pub(crate) use health::cluster_not_ready_reason;
pub use probe::{fetch_client_addresses, probe_health};

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use self::console::{ConnectionAddresses, Console};
use crate::error::{Error, Result};
use crate::server::Server;

/// Maximum lifetime of an HTTP connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for receiving the request line and headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum combined size of the request line and headers, in bytes.
const MAX_HEAD: usize = 16 << 10;
const MAX_HEADERS: usize = 64;
/// Maximum number of concurrent HTTP connections.
const MAX_CONNECTIONS: usize = 64;
/// Number of consecutive ports to try if the default port is in use.
const PORTS: u16 = 64;
/// Delay before retrying a failed `accept`, such as one caused by too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A weak reference to the server, which is set once the server has started.
#[derive(Clone, Debug, Default)]
struct ServerSlot(Arc<OnceLock<Weak<Server>>>);

impl ServerSlot {
    fn server(&self) -> Option<Arc<Server>> {
        self.0.get().and_then(Weak::upgrade)
    }
}

/// A handle to the admin endpoint's thread. Dropping it stops the thread.
pub struct AdminEndpoint {
    address: SocketAddr,
    slot: ServerSlot,
    console: Arc<Console>,
    /// Dropping this sender tells the thread to stop.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl AdminEndpoint {
    /// Starts the admin endpoint on `address`. It initially reports that the server is starting.
    pub fn start(address: SocketAddr) -> Result<AdminEndpoint> {
        AdminEndpoint::answer(listen(address).map_err(refused(address))?)
    }

    /// Starts the endpoint like [`start`](AdminEndpoint::start), but tries the following ports if
    /// the given one is in use. This is meant for the default address.
    pub fn start_on_free_port(address: SocketAddr) -> Result<AdminEndpoint> {
        let next = |above| Some(SocketAddr::new(address.ip(), address.port().checked_add(above)?));
        let is_taken = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
        let mut tried = (0..PORTS).filter_map(next).map(listen);
        let free = tried.find(|tried| !tried.as_ref().is_err_and(is_taken));
        let Some(free) = free else { return AdminEndpoint::start(address) };
        let admin = AdminEndpoint::answer(free.map_err(refused(address))?)?;
        if admin.address != address {
            tracing::warn!(
                taken = %address, address = %admin.address,
                "admin endpoint: address in use by another program, using the next port; \
                 `admin-address` sets it"
            );
        }
        Ok(admin)
    }

    fn answer(listener: std::net::TcpListener) -> Result<AdminEndpoint> {
        let address = listener.local_addr();
        let address = address.map_err(Error::io("ask for the address of a socket"))?;
        if !address.ip().is_loopback() {
            tracing::warn!(
                %address,
                "admin endpoint is reachable from other machines: metrics need no password, and \
                 logins to the console are not encrypted"
            );
        }
        let slot = ServerSlot::default();
        let console = Console::new(slot.clone());
        let router = pages::router(slot.clone(), &console);
        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name("aryavarth-admin")
            .build()
            .map_err(Error::io("start the admin endpoint"))?;
        let served = Arc::clone(&console);
        let thread = std::thread::Builder::new()
            .name("aryavarth-admin".to_owned())
            .spawn(move || runtime.block_on(run(listener, router, served, stopped)))
            .map_err(Error::io("start a thread"))?;
        Ok(AdminEndpoint { address, slot, console, stop: Some(stop), thread: Some(thread) })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the server to report on.
    pub fn set_server(&self, server: &Arc<Server>) {
        let console = Arc::clone(&self.console);
        // These calls cannot fail, because both cells are only set once.
        let _ = server
            .instance
            .measurements
            .set(Box::new(move |since| console.encode_metrics_and_events(since)));
        let _ = self.slot.0.set(Arc::downgrade(server));
    }
}

impl Drop for AdminEndpoint {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // The thread returns no result, so just wait for it to exit.
            let _ = thread.join();
        }
    }
}

fn refused(address: SocketAddr) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Listen { address: address.to_string(), source }
}

fn listen(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(128)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

async fn run(
    listener: std::net::TcpListener,
    router: Router,
    console: Arc<Console>,
    stopped: oneshot::Receiver<()>,
) {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "admin endpoint failed"),
    };
    tokio::select! {
        () = accept(&listener, &router) => {}
        () = console.record_history() => {}
        _ = stopped => {}
    }
}

async fn accept(listener: &TcpListener, router: &Router) {
    let mut connections: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                connections.retain(|connection| !connection.is_finished());
                // At the connection limit, close the oldest connection to make room for the new
                // one.
                if connections.len() >= MAX_CONNECTIONS
                    && let Some(oldest) = connections.pop_front()
                {
                    oldest.abort();
                }
                let answer = answer(stream, router.clone());
                connections.push_back(tokio::spawn(answer).abort_handle());
            }
            Err(error) => {
                tracing::debug!(%error, "admin endpoint cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn answer(stream: TcpStream, router: Router) {
    let (Ok(peer), Ok(local)) = (stream.peer_addr(), stream.local_addr()) else { return };
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(ConnectionAddresses { peer, local });
        router.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEAD)
        .max_headers(MAX_HEADERS)
        // Serve one request per connection, so that idle clients cannot tie up connection slots.
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    match tokio::time::timeout(CONNECTION_TIMEOUT, connection).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "request to the admin endpoint failed"),
        Err(_) => tracing::debug!("request to the admin endpoint timed out"),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn the_endpoint_responds_before_the_server_has_started() {
        let admin = AdminEndpoint::start("127.0.0.1:0".parse().unwrap()).unwrap();
        let get = |path: &str| {
            let mut stream = std::net::TcpStream::connect(admin.address()).unwrap();
            write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            answer
        };
        assert!(
            get("/healthz").starts_with("HTTP/1.1 200 ") && get("/healthz").ends_with("starting\n")
        );
        probe_health(admin.address()).unwrap();
        assert!(get("/readyz").starts_with("HTTP/1.1 503 "));
        assert!(get("/status").contains("\"phase\":\"starting\""));
        assert!(get("/metrics").contains("\naryavarth_ready 0\n"));
        let address = admin.address();
        drop(admin);
        probe_health(address).unwrap_err();
    }

    #[test]
    fn a_server_beside_another_takes_the_next_port() {
        let first = AdminEndpoint::start("127.0.0.1:0".parse().unwrap()).unwrap();
        let second = AdminEndpoint::start_on_free_port(first.address()).unwrap();
        assert!(first.address().port() < second.address().port());
        probe_health(second.address()).unwrap();
        let asked_for = AdminEndpoint::start(first.address());
        assert!(matches!(asked_for, Err(Error::Listen { .. })));
        let nowhere = AdminEndpoint::start_on_free_port("192.0.2.1:9121".parse().unwrap());
        assert!(matches!(nowhere, Err(Error::Listen { .. })));
    }
}
