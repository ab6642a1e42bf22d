//! Multiplexes many clients over one connection, as most Redis client libraries do.
//!
//! ```text
//!  client ─┐            ┌ queued requests, in one write ─▶ ═══ connection ═══▶ node
//!  client ─┼─▶ queue ───┤                                                        │
//!  client ─┘            └ waiting clients, in order ◀─── replies, in order ◀═════╛
//! ```

use std::collections::{HashMap, VecDeque};
use std::io;

use tokio::sync::{Mutex, mpsc, oneshot};

use crate::cluster::{Answered, answered};
use crate::resp::Connection;

/// Maximum number of queued batches to receive from the channel in one call.
const TOGETHER: usize = 256;

/// A client's batch of encoded requests, queued for sending.
struct Asked {
    requests: Vec<u8>,
    waiting: Waiting,
}

/// A client that is waiting for `count` replies, and the replies received so far.
struct Waiting {
    count: usize,
    answers: Vec<Answered>,
    done: oneshot::Sender<Vec<Answered>>,
}

/// A connection shared by several clients. It closes when the last handle is dropped, on any error,
/// or when a client stops waiting for its replies, because that may mean that the connection is
/// dead.
#[derive(Clone)]
pub struct Line(mpsc::UnboundedSender<Asked>);

impl Line {
    async fn open(address: &str) -> io::Result<Line> {
        let (sender, asked) = mpsc::unbounded_channel();
        tokio::spawn(serve(Connection::open(address).await?, asked));
        Ok(Line(sender))
    }

    /// Sends the encoded `requests` and waits for `count` replies.
    pub async fn exchange(&self, requests: Vec<u8>, count: usize) -> io::Result<Vec<Answered>> {
        let gone = || io::Error::from(io::ErrorKind::ConnectionReset);
        let (done, replies) = oneshot::channel();
        let waiting = Waiting { count, answers: Vec::with_capacity(count), done };
        self.0.send(Asked { requests, waiting }).map_err(|_| gone())?;
        replies.await.map_err(|_| gone())
    }
}

/// Drives a shared connection until it closes, at which point all waiting clients get an error.
async fn serve(mut connection: Connection, mut asked: mpsc::UnboundedReceiver<Asked>) {
    let mut queue: VecDeque<Waiting> = VecDeque::new();
    let mut together = Vec::new();
    let mut bytes = Vec::new();
    loop {
        let first_gives_up = async {
            match queue.front_mut() {
                Some(first) => first.done.closed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            answer = connection.receive(answered) => {
                let (Ok(answer), Some(first)) = (answer, queue.front_mut()) else { return };
                first.answers.push(answer);
                if first.answers.len() == first.count
                    && let Some(Waiting { answers, done, .. }) = queue.pop_front()
                {
                    // Ignore send errors, because the client may have just timed out.
                    let _ = done.send(answers);
                }
            }
            count = asked.recv_many(&mut together, TOGETHER) => {
                if count == 0 {
                    return;
                }
                // Yield so that other clients that just received replies can add their next
                // requests to this write.
                tokio::task::yield_now().await;
                while let Ok(more) = asked.try_recv() {
                    together.push(more);
                }
                bytes.clear();
                for Asked { requests, waiting } in together.drain(..) {
                    bytes.extend_from_slice(&requests);
                    queue.push_back(waiting);
                }
                if connection.send(&bytes).await.is_err() {
                    return;
                }
            }
            () = first_gives_up => return,
        }
    }
}

/// A pool of shared connections, keyed by node address.
#[derive(Default)]
pub struct Lines(Mutex<HashMap<String, Line>>);

impl Lines {
    /// Returns the shared connection to `address`, opening a new one if there is none or it has
    /// closed.
    pub async fn to(&self, address: &str) -> io::Result<Line> {
        let mut lines = self.0.lock().await;
        if let Some(line) = lines.get(address).filter(|line| !line.0.is_closed()) {
            return Ok(line.clone());
        }
        let line = Line::open(address).await?;
        lines.insert(address.to_owned(), line.clone());
        Ok(line)
    }
}
