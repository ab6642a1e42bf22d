//! Multiplexes the requests of all shards over a single stream to a peer.
//!
//! ```text
//!  send ─▶ queue ──▶ writer: sends waiting requests together ──▶ ═══ stream ═══▶ the peer
//!   ▲                    │ id, callback                                            │
//!   └──── reader ◀───────┴───────────────────────────────── responses ◀════════════╛
//! ```
//!
//! Requests are sent in order, but responses may arrive in any order. If the stream breaks, all
//! in-flight requests fail. The next request opens a new stream, subject to a delay if the previous
//! attempt failed.
//!
//! If the peer is silent for too long while requests are in flight, both the stream and its
//! connection are closed, because a corrupt frame header can make either one hang forever. The
//! timeout grows with the size of the request to accommodate slow networks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Code, Status, Streaming};

use crate::network::peers::{Client, IdentityInterceptor, describe_status};
use crate::proto;
use crate::runtime;
use crate::security::identity::PeerRejection;
#[cfg(feature = "simulation")]
use crate::simulation::{Connection, SimRoute};

/// Maximum number of messages queued for the transport.
const MAX_QUEUED_PARCELS: usize = 4;
/// Maximum number of requests in one message.
const MAX_REQUESTS_PER_PARCEL: usize = 256;

/// Interval during which repeats of the same refusal are not logged.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A request's timeout grows with the size of its message. The base timeout is added once more for
/// each multiple of this many bytes. With default settings, this tolerates links as slow as 200 kB
/// per second.
const BYTES_PER_SILENCE: usize = 1 << 20;

/// The reason why a request received no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Failure {
    /// The peer is unreachable. The request may have arrived.
    #[error("{0}")]
    Broken(String),
    #[error(transparent)]
    Refused(#[from] PeerRejection),
}

/// A callback that receives the response, or `None` if the request failed. It must not block, and
/// it is never called if the node stops first.
pub(crate) type ResponseCallback = Box<dyn FnOnce(Option<proto::Answer>) + Send>;

pub(crate) struct QueuedRequest {
    pub request: proto::Request,
    pub on_answer: ResponseCallback,
}

/// A function that creates a client with its own connection, or returns `None` if the node has
/// stopped.
pub(crate) type ClientFactory = Box<dyn Fn() -> Option<Client> + Send + Sync>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkTimeouts {
    /// Delay after a failed attempt to open a stream.
    pub retry_delay: Duration,
    /// How long the peer may be silent while requests are in flight.
    pub silence: Duration,
}

/// A handle to a request stream to a peer. The stream's task exits when the last handle is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    /// The outgoing requests. The queue needs no bound, because Raft limits the entries in flight
    /// and heartbeats only accumulate until the silence timeout.
    queue: mpsc::UnboundedSender<QueuedRequest>,
}

impl Link {
    /// Creates a link whose stream is opened lazily by the first request. `client_factory` supplies
    /// the client, and is called again if the connection hangs.
    pub fn start(
        client_factory: ClientFactory,
        interceptor: IdentityInterceptor,
        timeouts: LinkTimeouts,
    ) -> Link {
        let (queue, asked) = mpsc::unbounded_channel();
        runtime::spawn(serve(client_factory, interceptor, asked, timeouts));
        Link { queue }
    }

    /// Creates a link over a simulated network.
    #[cfg(feature = "simulation")]
    pub fn simulated(route: SimRoute, connection: Connection, timeout: Duration) -> Link {
        let (queue, asked) = mpsc::unbounded_channel();
        runtime::spawn(route.serve(connection, timeout, asked));
        Link { queue }
    }

    pub fn send(&self, request: proto::Request, on_answer: ResponseCallback) {
        // Sending only fails if the node is shutting down.
        let _ = self.queue.send(QueuedRequest { request, on_answer });
    }
}

/// The requests that have been sent and are waiting for a response.
#[derive(Clone)]
struct InFlightRequests(Arc<Mutex<Outstanding>>);

struct Outstanding {
    /// The callback of each in-flight request and the size in bytes of the message that carried it,
    /// keyed by request id.
    replies: BTreeMap<u64, (ResponseCallback, usize)>,
    silent_since: Instant,
}

impl InFlightRequests {
    fn new() -> InFlightRequests {
        let silent_since = Instant::now();
        InFlightRequests(Arc::new(Mutex::new(Outstanding {
            replies: BTreeMap::new(),
            silent_since,
        })))
    }

    fn outstanding(&self) -> MutexGuard<'_, Outstanding> {
        self.0.lock()
    }

    /// Completes when the peer has not responded for too long. The timeout is `silence`, extended
    /// in proportion to the size of the oldest unanswered message.
    async fn wait_for_timeout(&self, silence: Duration) {
        loop {
            tokio::time::sleep(silence / 10).await;
            let outstanding = self.outstanding();
            let silent_for = outstanding.silent_since.elapsed();
            if let Some((_, bytes)) = outstanding.replies.values().next()
                && silent_for >= silence.mul_f64(1.0 + *bytes as f64 / BYTES_PER_SILENCE as f64)
            {
                return;
            }
        }
    }
}

/// Why a stream ended.
enum Ended {
    /// The last [`Link`] was dropped.
    Unneeded,
    Failed(Failure),
    Silent,
}

impl From<Failure> for Ended {
    fn from(failure: Failure) -> Ended {
        Ended::Failed(failure)
    }
}

async fn serve(
    dial: ClientFactory,
    signer: IdentityInterceptor,
    mut asked: mpsc::UnboundedReceiver<QueuedRequest>,
    timeouts: LinkTimeouts,
) {
    let Some(mut client) = dial() else { return };
    let mut failed: Option<(Instant, Failure)> = None;
    let mut first = Vec::new();
    while asked.recv_many(&mut first, MAX_REQUESTS_PER_PARCEL).await > 0 {
        if failed.as_ref().is_some_and(|(at, _)| at.elapsed() < timeouts.retry_delay) {
            fail(first.drain(..).map(|asked| asked.on_answer));
            continue;
        }
        let silence = timeouts.silence;
        let failure = match run_stream(&mut client, &signer, &mut asked, &mut first, silence).await
        {
            Ended::Unneeded => return,
            Ended::Failed(failure) => failure,
            Ended::Silent => {
                let Some(another) = dial() else { return };
                client = another;
                silent()
            }
        };
        fail(first.drain(..).map(|asked| asked.on_answer));
        let is_reported = |(at, known): &(Instant, Failure)| {
            *known == failure && at.elapsed() < REFUSAL_LOG_INTERVAL
        };
        let peer = signer.target_node();
        if let Failure::Refused(refusal) = &failure {
            signer.record_rejection(*refusal);
        }
        match &failure {
            Failure::Refused(refusal) if !failed.as_ref().is_some_and(is_reported) => {
                tracing::warn!("node {peer} rejected this node: {refusal}");
            }
            // Log at debug level only, because the failure detector already reports an unreachable
            // node once.
            _ => tracing::debug!("connection to node {peer} failed: {failure}"),
        }
        failed = Some((Instant::now(), failure));
    }
}

fn fail(requests: impl Iterator<Item = ResponseCallback>) {
    requests.for_each(|on_answer| on_answer(None));
}

/// Sends and receives until the stream breaks or the last [`Link`] is dropped.
async fn run_stream(
    client: &mut Client,
    signer: &IdentityInterceptor,
    asked: &mut mpsc::UnboundedReceiver<QueuedRequest>,
    first: &mut Vec<QueuedRequest>,
    silence: Duration,
) -> Ended {
    let (parcels, outgoing) = mpsc::channel::<proto::Parcel>(MAX_QUEUED_PARCELS);
    let outgoing = stream::unfold(outgoing, |mut outgoing| async {
        outgoing.recv().await.map(|parcel| (parcel, outgoing))
    });
    let opened = match tokio::time::timeout(silence, client.link(outgoing)).await {
        Ok(Ok(opened)) => opened,
        Ok(Err(status)) => return failure(&status).into(),
        Err(_) => return Ended::Silent,
    };
    if let Err(refusal) = signer.verify(opened.metadata()) {
        return Failure::Refused(refusal).into();
    }
    let mut answers = opened.into_inner();
    let waiting = InFlightRequests::new();
    let ended = tokio::select! {
        biased;
        failure = read(&mut answers, &waiting) => failure.into(),
        () = write(&parcels, asked, first, &waiting) => Ended::Unneeded,
        () = waiting.wait_for_timeout(silence) => Ended::Silent,
    };
    let unanswered = std::mem::take(&mut waiting.outstanding().replies);
    fail(unanswered.into_values().map(|(on_answer, _)| on_answer));
    ended
}

async fn write(
    parcels: &mpsc::Sender<proto::Parcel>,
    asked: &mut mpsc::UnboundedReceiver<QueuedRequest>,
    first: &mut Vec<QueuedRequest>,
    waiting: &InFlightRequests,
) {
    let mut next_id = 0;
    loop {
        let mut requests = Vec::with_capacity(first.len());
        let bytes = first.iter().map(|asked| asked.request.encoded_len()).sum();
        {
            let mut outstanding = waiting.outstanding();
            if outstanding.replies.is_empty() {
                outstanding.silent_since = Instant::now();
            }
            for asked in first.drain(..) {
                next_id += 1;
                outstanding.replies.insert(next_id, (asked.on_answer, bytes));
                requests.push(proto::Request { id: next_id, ..asked.request });
            }
        }
        if parcels.send(proto::Parcel { requests }).await.is_err() {
            // The stream is broken. Wait here and let the reading side report the cause.
            std::future::pending::<()>().await;
        }
        if asked.recv_many(first, MAX_REQUESTS_PER_PARCEL).await == 0 {
            return;
        }
    }
}

async fn read(answers: &mut Streaming<proto::Answers>, waiting: &InFlightRequests) -> Failure {
    loop {
        match answers.message().await {
            Ok(Some(answers)) => {
                waiting.outstanding().silent_since = Instant::now();
                for answer in answers.answers {
                    let asked = waiting.outstanding().replies.remove(&answer.id);
                    if let Some((on_answer, _)) = asked {
                        on_answer(Some(answer));
                    }
                }
            }
            Ok(None) => return Failure::Broken("connection closed by the peer".into()),
            Err(status) => return failure(&status),
        }
    }
}

fn failure(status: &Status) -> Failure {
    match (PeerRejection::from_status(status), status.code()) {
        (Some(refusal), _) => Failure::Refused(refusal),
        (None, Code::Unimplemented) => Failure::Broken("not a cluster node".into()),
        (None, _) => Failure::Broken(describe_status(status)),
    }
}

fn silent() -> Failure {
    Failure::Broken("no answer from the peer".into())
}
