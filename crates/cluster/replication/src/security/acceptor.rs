//! Accepts connections from peers. Nothing but the handshake is read until a peer has proven that
//! it knows the cluster's secret.
//!
//! ```text
//!  TCP ─▶ pending: TLS and authentication (at most 128 connections, 5 s each) ─▶ HTTP/2
//!            └ At the limit, the network with the most pending connections loses its oldest one.
//!              Connections that have sent nothing are closed first.
//! ```
//!
//! With these limits, a flood of idle connections uses a bounded number of file descriptors. Real
//! nodes can still connect, because their handshakes take only milliseconds.

use std::collections::{HashMap, HashSet, VecDeque};
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use aryavarth_topology::network_prefix;
use futures_util::Stream;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, Sleep};
use tokio_rustls::TlsAcceptor;

use crate::raft::timing::Timing;
use crate::security::connection::{SecureStream, explain_tls_error};
use crate::security::handshake;
use crate::security::secret::Secret;
use crate::security::tls::Tls;

/// Maximum number of connections with a pending handshake.
const MAX_PENDING: usize = 128;
/// Maximum number of connections to accept before yielding to the handshakes in progress.
const MAX_ACCEPTS_PER_POLL: usize = 32;
/// Delay after a failed `accept`, for example with too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long to keep reading and discarding data from a rejected peer before closing its connection.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// Rate-limiting window for logging rejected peers. Within it, each combination of peer and reason
/// is logged once, up to [`MAX_REFUSALS`] lines in total.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
const MAX_REFUSALS: usize = 20;

pub(crate) struct IncomingConnections {
    listener: TcpListener,
    credentials: Arc<Credentials>,
    handshakes: JoinSet<Option<SecureStream>>,
    handshake_timeout: Duration,
    /// Connections whose handshake is in progress, oldest first.
    pending: VecDeque<Pending>,
    /// The timer for retrying after a failed `accept`.
    retry: Option<Pin<Box<Sleep>>>,
}

/// A connection whose handshake has not finished.
struct Pending {
    peer: IpAddr,
    /// Set once the peer has sent any data, which real nodes do immediately.
    has_sent: Arc<AtomicBool>,
    handshake: AbortHandle,
}

struct Credentials {
    tls: Tls,
    secret: Secret,
    refusals: Refusals,
}

impl IncomingConnections {
    pub fn new(
        listener: TcpListener,
        tls: Tls,
        secret: Secret,
        timing: Timing,
    ) -> IncomingConnections {
        let credentials = Credentials { tls, secret, refusals: Refusals::default() };
        IncomingConnections {
            listener,
            credentials: Arc::new(credentials),
            handshakes: JoinSet::new(),
            handshake_timeout: timing.handshake_timeout(),
            pending: VecDeque::new(),
            retry: None,
        }
    }

    /// Accepts waiting connections and starts their handshakes.
    fn accept(&mut self, context: &mut Context<'_>) {
        for _ in 0..MAX_ACCEPTS_PER_POLL {
            if let Some(retry) = &mut self.retry {
                if retry.as_mut().poll(context).is_pending() {
                    return;
                }
                self.retry = None;
            }
            match self.listener.poll_accept(context) {
                Poll::Pending => return,
                Poll::Ready(Ok((tcp, peer))) => self.begin(tcp, peer.ip()),
                Poll::Ready(Err(error)) => {
                    tracing::warn!("failed to accept a peer connection: {error}");
                    self.retry = Some(Box::pin(tokio::time::sleep(ACCEPT_RETRY_DELAY)));
                }
            }
        }
        // Yield so that the handshakes in progress can advance before more connections compete with
        // them.
        context.waker().wake_by_ref();
    }

    fn begin(&mut self, tcp: TcpStream, peer: IpAddr) {
        if self.pending.len() >= MAX_PENDING {
            self.pending.retain(|pending| !pending.handshake.is_finished());
        }
        if self.pending.len() >= MAX_PENDING {
            self.drop_one();
        }
        let credentials = Arc::clone(&self.credentials);
        let has_sent = Arc::new(AtomicBool::new(false));
        let sent = Arc::clone(&has_sent);
        let timeout = self.handshake_timeout;
        let handshake = self.handshakes.spawn(async move {
            let secured = async {
                tcp.readable().await?;
                sent.store(true, Ordering::Relaxed);
                secure(tcp, &credentials).await
            };
            let secured = tokio::time::timeout(timeout, secured).await;
            let secured = secured.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            secured.map_err(|error| credentials.refusals.log(peer, &error)).ok()
        });
        self.pending.push_back(Pending { peer, has_sent, handshake });
    }

    /// Closes one pending connection.
    fn drop_one(&mut self) {
        let is_silent = |pending: &Pending| !pending.has_sent.load(Ordering::Relaxed);
        let some_are_silent = self.pending.iter().any(is_silent);
        let may_end = |pending: &Pending| !some_are_silent || is_silent(pending);
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for pending in self.pending.iter().filter(|pending| may_end(pending)) {
            *counts.entry(network_prefix(pending.peer)).or_default() += 1;
        }
        let most = counts.values().max().copied();
        let ends = |pending: &Pending| {
            may_end(pending) && counts.get(&network_prefix(pending.peer)).copied() == most
        };
        let ended = self.pending.iter().position(ends);
        if let Some(Pending { peer, handshake, .. }) = ended.and_then(|at| self.pending.remove(at))
        {
            handshake.abort();
            let error = io::Error::other("too many connections that have not proven the secret");
            self.credentials.refusals.log(peer, &error);
        }
    }
}

impl Stream for IncomingConnections {
    type Item = io::Result<SecureStream>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let incoming = self.get_mut();
        incoming.accept(context);
        loop {
            match incoming.handshakes.poll_join_next(context) {
                Poll::Ready(Some(Ok(Some(secured)))) => return Poll::Ready(Some(Ok(secured))),
                // The handshake failed, and the failure has already been logged.
                Poll::Ready(Some(_)) => {}
                Poll::Ready(None) | Poll::Pending => return Poll::Pending,
            }
        }
    }
}

async fn secure(tcp: TcpStream, credentials: &Credentials) -> io::Result<SecureStream> {
    tcp.set_nodelay(true)?;
    let accepting = TlsAcceptor::from(credentials.tls.server_config()).accept(tcp).into_fallible();
    let mut stream = match accepting.await {
        Ok(stream) => stream,
        Err((error, tcp)) => {
            drain(tcp).await;
            return Err(explain_tls_error(error));
        }
    };
    handshake::authenticate_as_server(&mut stream, &credentials.secret)
        .await
        .map_err(explain_tls_error)?;
    Ok(SecureStream::new(stream.into()))
}

/// Discards what a refused peer has sent. Closing a connection with unread bytes would reset it,
/// and the peer might not see why it was refused.
async fn drain(mut tcp: TcpStream) {
    let mut discarded = [0; 1024];
    let drained = async { while matches!(tcp.read(&mut discarded).await, Ok(1..)) {} };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, drained).await;
}

/// Rate-limits the log messages about rejected peers.
#[derive(Default)]
struct Refusals(Mutex<Logged>);

#[derive(Default)]
struct Logged {
    since: Option<Instant>,
    /// The combinations of peer and reason that have been logged in the current interval.
    lines: HashSet<(IpAddr, String)>,
}

impl Refusals {
    fn log(&self, peer: IpAddr, error: &io::Error) {
        let why = error.to_string();
        let mut logged = self.0.lock();
        if logged.since.is_none_or(|since| since.elapsed() >= REFUSAL_LOG_INTERVAL) {
            *logged = Logged { since: Some(Instant::now()), lines: HashSet::new() };
        }
        if logged.lines.len() > MAX_REFUSALS || !logged.lines.insert((peer, why.clone())) {
            return;
        }
        if logged.lines.len() > MAX_REFUSALS {
            return tracing::warn!(
                "more peer connections refused; suppressing these messages for a minute"
            );
        }
        tracing::warn!("peer connection from {peer} refused: {why}");
    }
}
