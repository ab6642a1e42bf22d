//! This server as a replica of a Redis: `REPLICAOF host port`. So an application moves here without downtime.
//!
//! ```text
//!            ┌─ snapshot ─▶ follow::load ───┐
//!  Redis ─ link                             ├─▶ own connection ─▶ write path      clients can only read
//!            ├─ commands ─▶ follow::stream ─┘
//!            ◀─ each second: how much of the stream is durable here
//! ```
//!
//! A file in the directory says what the server follows, so a restart goes on.
//!
//! Invariants:
//! - The old data is removed only when the snapshot arrives.
//! - No client reads a snapshot before all of it is durable here, also after a restart.

mod follow;
mod link;
mod mark;

use std::fmt::{self, Display};
use std::io;
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use self::mark::Mark;
pub(crate) use self::mark::{MarkError, Standing};
use crate::clients::UnblockReply;
use crate::clock;
use crate::config::{Config, redis_option};
use crate::error::{CommandError, CommandResult, LOADING};
use crate::server::Server;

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
    status: Mutex<Status>,
    ended: Condvar,
}

#[derive(Debug)]
struct Status {
    must_end: bool,
    link: LinkState,
    /// When the link changed, by the monotonic clock.
    since: Duration,
    /// When the source sent something last, by the monotonic clock.
    last_read: Duration,
    /// Number of bytes of its stream that were applied here.
    offset: Option<u64>,
    /// Shut down to end a read that waits.
    socket: Option<TcpStream>,
}

impl Following {
    fn new(source: Source) -> Following {
        let now = clock::monotonic();
        let status = Status {
            must_end: false,
            link: LinkState::Broken,
            since: now,
            last_read: now,
            offset: None,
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

    fn must_end(&self) -> bool {
        self.status.lock().must_end
    }

    fn set_link(&self, link: LinkState) {
        let mut status = self.status.lock();
        if status.link != link {
            (status.link, status.since) = (link, clock::monotonic());
        }
    }

    /// Ends the thread after it has applied what has arrived.
    fn end(&self) {
        let mut status = self.status.lock();
        status.must_end = true;
        if let Some(socket) = status.socket.take() {
            // It may be closed already.
            let _ = socket.shutdown(Shutdown::Both);
        }
        self.ended.notify_all();
    }

    /// Waits, unless the thread must end.
    fn pause(&self, span: Duration) {
        let mut status = self.status.lock();
        self.ended.wait_while_for(&mut status, |status| !status.must_end, span);
    }
}

#[derive(Default)]
pub(crate) struct Replica {
    refuses_writes: AtomicBool,
    following: Mutex<Option<Arc<Following>>>,
    /// Locked while the source changes, which may take seconds.
    thread: Mutex<Option<JoinHandle<()>>>,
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

/// What a starting server must follow, and what its data is.
pub(crate) struct Resumed {
    source: Source,
    pub standing: Standing,
}

/// Reads what the server followed before it stopped, and the setting `replicaof`.
///
/// # Errors
/// [`MarkError`].
pub(crate) fn resumed(config: &Config, directory: &Path) -> Result<Option<Resumed>, MarkError> {
    let option = redis_option("replicaof").map_or("", |option| config.redis.get(option));
    let (mark, wanted) = (Mark::read(directory)?, Source::parse(option));
    Ok(match (mark, wanted) {
        (Some(Mark { source, standing: Standing::Independent }), Some(wanted))
            if source == wanted =>
        {
            tracing::warn!(
                %source,
                "`replicaof` ignored: `REPLICAOF NO ONE` has made this server independent of it"
            );
            None
        }
        (Some(Mark { standing: Standing::Independent, .. }) | None, wanted) => {
            wanted.map(|source| Resumed { source, standing: Standing::Whole })
        }
        (Some(mark), wanted) => {
            Some(Resumed { source: wanted.unwrap_or(mark.source), standing: mark.standing })
        }
    })
}

impl Resumed {
    /// Called before clients are served.
    pub fn prepare(&self, server: &Server) {
        server.replica.refuses_writes.store(true, Ordering::Relaxed);
        if self.standing == Standing::Partial {
            server.loading.begin(0);
        }
    }

    /// # Errors
    /// If no thread can start.
    pub fn follow(self, server: &Arc<Server>) -> io::Result<()> {
        start(server, &mut server.replica.thread.lock(), self.source, self.standing)
    }
}

fn start(
    server: &Arc<Server>,
    thread: &mut Option<JoinHandle<()>>,
    source: Source,
    standing: Standing,
) -> io::Result<()> {
    let following = Arc::new(Following::new(source));
    *server.replica.following.lock() = Some(Arc::clone(&following));
    let server = Arc::clone(server);
    let builder = std::thread::Builder::new().name("aryavarth-replica".to_owned());
    *thread = Some(builder.spawn(move || follow::run(&server, &following, standing))?);
    Ok(())
}

/// `REPLICAOF host port`. Replaces the data when the snapshot of the source arrives.
///
/// # Errors
/// If the mark cannot be written, or the data of a Redis is being loaded from files.
pub(crate) fn follow(server: &Arc<Server>, source: Source) -> CommandResult {
    let mut thread = server.replica.thread.lock();
    let directory = server.config.current().dir.clone();
    let mark = Mark::read(&directory).map_err(CommandError::because)?;
    let before = server.replica.following();
    if before.as_ref().is_some_and(|before| before.source == source) {
        return Ok(());
    }
    let standing = mark.map_or(Standing::Whole, |mark| mark.standing);
    if server.loading.is_active() && standing != Standing::Partial {
        return Err(LOADING);
    }
    let standing = if standing == Standing::Partial { standing } else { Standing::Whole };
    let mark = Mark { source, standing };
    mark.write(&directory).map_err(CommandError::because)?;
    end(before.as_deref(), &mut thread);
    server.replica.refuses_writes.store(true, Ordering::Relaxed);
    for client in server.clients.all() {
        server.unblock(&client, UnblockReply::Error);
    }
    tracing::info!(source = %mark.source, "replica of a Redis: clients can only read");
    start(server, &mut thread, mark.source, standing).map_err(CommandError::because)
}

/// `REPLICAOF NO ONE`. Clients can write on return.
///
/// # Errors
/// If the mark cannot be written. The server still follows the source then.
pub(crate) fn make_independent(server: &Arc<Server>) -> CommandResult {
    let mut thread = server.replica.thread.lock();
    let Some(before) = server.replica.following() else { return Ok(()) };
    let directory = server.config.current().dir.clone();
    end(Some(&before), &mut thread);
    let mark = Mark::read(&directory).map_err(CommandError::because)?;
    if mark.is_some_and(|mark| mark.standing == Standing::Partial) {
        tracing::warn!(source = %before.source, "its snapshot was not complete: removed");
        follow::remove_all(server).map_err(CommandError::because)?;
        server.loading.end();
    }
    let mark = Mark { source: before.source.clone(), standing: Standing::Independent };
    mark.write(&directory).map_err(CommandError::because)?;
    *server.replica.following.lock() = None;
    server.replica.refuses_writes.store(false, Ordering::Relaxed);
    let offset = before.offset();
    tracing::info!(source = %mark.source, offset, "independent: clients can write");
    Ok(())
}

fn end(following: Option<&Following>, thread: &mut Option<JoinHandle<()>>) {
    if let Some(following) = following {
        following.end();
    }
    if let Some(thread) = thread.take() {
        thread.join().expect("the thread does not panic");
    }
}
