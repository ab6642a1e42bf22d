//! The state of this server as a replica of a Redis. `crate::replica` has the thread that follows it.

use std::fmt::{self, Display};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::clock;

/// The address of a Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub host: String,
    pub port: u16,
}

impl Source {
    /// The source in `host port`. `None` for anything else.
    pub fn parse(text: &str) -> Option<Source> {
        let (host, port) = text.split_once(' ')?;
        let port = port.parse().ok().filter(|port| *port > 0)?;
        (!host.is_empty()).then(|| Source { host: host.to_owned(), port })
    }
}

impl Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The state of the connection to the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkState {
    /// There is none.
    Broken,
    Connecting,
    /// The snapshot is being loaded.
    Loading,
    Connected,
}

/// What the thread that follows a source shares with others.
pub(crate) struct Following {
    pub source: Source,
    pub status: Mutex<Status>,
    ended: Condvar,
}

#[derive(Debug)]
pub(crate) struct Status {
    must_end: bool,
    link: LinkState,
    /// When the link changed, by the monotonic clock.
    since: Duration,
    /// When the source sent something last, by the monotonic clock.
    pub last_read: Duration,
    /// Number of bytes of its stream that were applied here.
    pub offset: Option<u64>,
    /// The replication id of the source, to which `offset` refers.
    pub history: Option<String>,
    /// Why the last connection has ended; `None` once a new one works.
    pub failure: Option<String>,
    /// Shut down to end a read that waits.
    pub socket: Option<TcpStream>,
}

impl Following {
    pub fn new(source: Source) -> Following {
        let now = clock::monotonic();
        let status = Status {
            must_end: false,
            link: LinkState::Broken,
            since: now,
            last_read: now,
            offset: None,
            history: None,
            failure: None,
            socket: None,
        };
        Following { source, status: Mutex::new(status), ended: Condvar::new() }
    }

    pub fn link(&self) -> LinkState {
        self.status.lock().link
    }

    /// Time since the link changed.
    pub fn link_age(&self) -> Duration {
        clock::monotonic().saturating_sub(self.status.lock().since)
    }

    /// Time since the source sent something.
    pub fn silence(&self) -> Duration {
        clock::monotonic().saturating_sub(self.status.lock().last_read)
    }

    /// Number of bytes of the source's stream that were applied here.
    pub fn offset(&self) -> Option<u64> {
        self.status.lock().offset
    }

    pub fn must_end(&self) -> bool {
        self.status.lock().must_end
    }

    pub fn set_link(&self, link: LinkState) {
        let mut status = self.status.lock();
        if status.link != link {
            (status.link, status.since) = (link, clock::monotonic());
        }
    }

    /// Ends the thread after it has applied what has arrived.
    pub fn end(&self) {
        let mut status = self.status.lock();
        status.must_end = true;
        if let Some(socket) = status.socket.take() {
            // It may be closed already.
            let _ = socket.shutdown(Shutdown::Both);
        }
        self.ended.notify_all();
    }

    /// Waits, unless the thread must end.
    pub fn pause(&self, span: Duration) {
        let mut status = self.status.lock();
        self.ended.wait_while_for(&mut status, |status| !status.must_end, span);
    }
}

#[derive(Default)]
pub(crate) struct Replica {
    pub refuses_writes: AtomicBool,
    pub following: Mutex<Option<Arc<Following>>>,
    /// Locked while the source changes, which may take seconds.
    pub thread: Mutex<Option<JoinHandle<()>>>,
}

impl Replica {
    /// Whether clients can only read.
    #[inline]
    pub fn refuses_writes(&self) -> bool {
        self.refuses_writes.load(Ordering::Relaxed)
    }

    /// What the server follows.
    pub fn following(&self) -> Option<Arc<Following>> {
        self.following.lock().clone()
    }

    /// Ends the thread. The next start of the server goes on.
    pub fn stop(&self) {
        let mut thread = self.thread.lock();
        if let Some(following) = &*self.following.lock() {
            following.end();
        }
        if let Some(thread) = thread.take() {
            thread.join().expect("the thread does not panic");
        }
    }
}
