//! One stream to a peer, for the requests of all shards.
//!
//! ```text
//!  send ─▶ queue ──▶ writer: sends waiting requests together ──▶ ═══ stream ═══▶ the peer
//!   ▲                    │ id, callback                                            │
//!   └──── reader ◀───────┴─────────────────────────────────── answers ◀════════════╛
//! ```
//!
//! Requests are sent in order; answers come in any order. When the stream breaks, all waiting
//! requests fail, and the next request opens a new stream, after a delay if the last attempt
//! failed. If requests wait and the peer is silent for too long, the stream and its connection are
//! closed: after a corrupt frame header either can hang forever. Large requests get more time, for
//! slow lines.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Code, Status, Streaming};

use crate::network::peers::{Client, Signer, describe};
use crate::proto;
use crate::runtime;
use crate::security::identity::Refusal;
#[cfg(feature = "simulation")]
use crate::simulation::{Connection, SimRoute};

/// Messages that wait for the transport.
const PARCELS: usize = 4;
/// Maximum number of requests in one message.
const TOGETHER: usize = 256;

/// Interval in which the same refusal is logged once.
const QUIET: Duration = Duration::from_secs(60);
/// Each MiB of a message adds one `silence` to its timeout. By default that permits lines
/// of 200 kB per second.
const BYTES_PER_SILENCE: usize = 1 << 20;

/// Why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Failure {
    /// The peer is unreachable. The request may have arrived.
    #[error("{0}")]
    Broken(String),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// Called with the answer, or with `None` if the request has failed. It must not block. It is never
/// called if the node stops.
pub(crate) type OnAnswer = Box<dyn FnOnce(Option<proto::Answer>) + Send>;

pub(crate) struct QueuedRequest {
    pub request: proto::Request,
    pub on_answer: OnAnswer,
}

/// Creates a client with its own connection; `None` if the node has stopped.
pub(crate) type Dial = Box<dyn Fn() -> Option<Client> + Send + Sync>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkTimeouts {
    /// Delay after a failed attempt to open a stream.
    pub retry_delay: Duration,
    /// How long the peer may be silent while requests wait.
    pub silence: Duration,
}

/// A stream to a peer. Its task ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    /// Raft limits the entries in flight. Heartbeats wait here at most until the peer counts as
    /// silent.
    queue: mpsc::UnboundedSender<QueuedRequest>,
}

impl Link {
    /// A stream over the client from `dial`, which is called again if the connection hangs. It is
    /// opened by the first request.
    pub fn start(dial: Dial, signer: Signer, timeouts: LinkTimeouts) -> Link {
        let (queue, asked) = mpsc::unbounded_channel();
        runtime::spawn(serve(dial, signer, asked, timeouts));
        Link { queue }
    }

    /// A stream over a simulated network.
    #[cfg(feature = "simulation")]
    pub fn simulated(route: SimRoute, connection: Connection, timeout: Duration) -> Link {
        let (queue, asked) = mpsc::unbounded_channel();
        runtime::spawn(route.serve(connection, timeout, asked));
        Link { queue }
    }

    pub fn send(&self, request: proto::Request, on_answer: OnAnswer) {
        // It fails only if the node stops.
        let _ = self.queue.send(QueuedRequest { request, on_answer });
    }
}

/// The requests without an answer.
#[derive(Clone)]
struct Waiting(Arc<Mutex<Outstanding>>);

struct Outstanding {
    /// Each with the length of its message.
    replies: BTreeMap<u64, (OnAnswer, usize)>,
    silent_since: Instant,
}

impl Waiting {
    fn new() -> Waiting {
        let silent_since = Instant::now();
        Waiting(Arc::new(Mutex::new(Outstanding { replies: BTreeMap::new(), silent_since })))
    }

    fn outstanding(&self) -> MutexGuard<'_, Outstanding> {
        self.0.lock()
    }

    /// Returns when the peer has been silent for longer than `silence` and the time for the oldest
    /// message without an answer.
    async fn fall_silent(&self, silence: Duration) {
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
    dial: Dial,
    signer: Signer,
    mut asked: mpsc::UnboundedReceiver<QueuedRequest>,
    timeouts: LinkTimeouts,
) {
    let Some(mut client) = dial() else { return };
    let mut failed: Option<(Instant, Failure)> = None;
    let mut first = Vec::new();
    while asked.recv_many(&mut first, TOGETHER).await > 0 {
        if failed.as_ref().is_some_and(|(at, _)| at.elapsed() < timeouts.retry_delay) {
            fail(first.drain(..).map(|asked| asked.on_answer));
            continue;
        }
        let silence = timeouts.silence;
        let failure = match converse(&mut client, &signer, &mut asked, &mut first, silence).await {
            Ended::Unneeded => return,
            Ended::Failed(failure) => failure,
            Ended::Silent => {
                let Some(another) = dial() else { return };
                client = another;
                silent()
            }
        };
        fail(first.drain(..).map(|asked| asked.on_answer));
        let is_reported =
            |(at, known): &(Instant, Failure)| *known == failure && at.elapsed() < QUIET;
        let peer = signer.to();
        if let Failure::Refused(refusal) = &failure {
            signer.note_refusal(*refusal);
        }
        match &failure {
            Failure::Refused(refusal) if !failed.as_ref().is_some_and(is_reported) => {
                tracing::warn!("node {peer} rejected this node: {refusal}");
            }
            // The failure detector logs that a node is unreachable, once.
            _ => tracing::debug!("connection to node {peer} failed: {failure}"),
        }
        failed = Some((Instant::now(), failure));
    }
}

fn fail(requests: impl Iterator<Item = OnAnswer>) {
    requests.for_each(|on_answer| on_answer(None));
}

/// Sends and receives until the stream breaks or the last [`Link`] is dropped.
async fn converse(
    client: &mut Client,
    signer: &Signer,
    asked: &mut mpsc::UnboundedReceiver<QueuedRequest>,
    first: &mut Vec<QueuedRequest>,
    silence: Duration,
) -> Ended {
    let (parcels, outgoing) = mpsc::channel::<proto::Parcel>(PARCELS);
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
    let waiting = Waiting::new();
    let ended = tokio::select! {
        biased;
        failure = read(&mut answers, &waiting) => failure.into(),
        () = write(&parcels, asked, first, &waiting) => Ended::Unneeded,
        () = waiting.fall_silent(silence) => Ended::Silent,
    };
    let unanswered = std::mem::take(&mut waiting.outstanding().replies);
    fail(unanswered.into_values().map(|(on_answer, _)| on_answer));
    ended
}

async fn write(
    parcels: &mpsc::Sender<proto::Parcel>,
    asked: &mut mpsc::UnboundedReceiver<QueuedRequest>,
    first: &mut Vec<QueuedRequest>,
    waiting: &Waiting,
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
            // The reader reports the cause.
            std::future::pending::<()>().await;
        }
        if asked.recv_many(first, TOGETHER).await == 0 {
            return;
        }
    }
}

async fn read(answers: &mut Streaming<proto::Answers>, waiting: &Waiting) -> Failure {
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
    match (Refusal::from_status(status), status.code()) {
        (Some(refusal), _) => Failure::Refused(refusal),
        (None, Code::Unimplemented) => Failure::Broken("not a cluster node".into()),
        (None, _) => Failure::Broken(describe(status)),
    }
}

fn silent() -> Failure {
    Failure::Broken("no answer from the peer".into())
}
