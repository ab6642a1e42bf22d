//! This server as a replica of a Redis: `REPLICAOF host port`. So an application moves here without downtime.
//!
//! ```text
//!                            ┌─ snapshot ─┐
//!  each master ─▶ link ─▶ follow          ├─▶ own connection, or the leaders of `shards`     clients can only read
//!                            └─ commands ─┘
//!              ◀─ each second: how much of the stream is durable here
//! ```
//!
//! `discovery` finds the masters behind a Sentinel or in a cluster, and a `round` follows all of them. A `mark`
//! says what the server follows, so a restart goes on: a file in the directory, or a setting of the topology, on
//! which the `supervisor` of each node acts.
//!
//! Invariants:
//! - The old data is removed only when the snapshot arrives.
//! - No client reads a snapshot before all of it is durable here, also after a restart.

mod cluster_mark;
mod discovery;
mod expiry;
mod follow;
mod link;
mod mark;
mod round;
pub(crate) mod sentinels;
mod shards;
pub(crate) mod supervisor;
mod transport;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use aryavarth::Term;

use self::mark::Mark;
pub(crate) use self::mark::{MarkError, Standing};
use crate::clients::UnblockReply;
use crate::config::Config;
use crate::error::{CommandError, CommandResult, LOADING};
use crate::server::Server;
pub(crate) use crate::server::replica::{EndSignal, Following, LinkState, Master, Source};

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
    let option = config.redis.named("replicaof");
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
        if self.standing == Standing::Partial {
            tracing::warn!(source = %self.source, "a snapshot was interrupted: it begins again");
        }
        start(server, &mut server.replica.thread.lock(), self.source, None)
    }
}

fn start(
    server: &Arc<Server>,
    thread: &mut Option<JoinHandle<()>>,
    source: Source,
    term: Option<Term>,
) -> io::Result<()> {
    let following = Arc::new(Following::new(source, term));
    expiry::hold(&server.store);
    *server.replica.following.lock() = Some(Arc::clone(&following));
    let server = Arc::clone(server);
    let builder = std::thread::Builder::new().name("aryavarth-replica".to_owned());
    *thread = Some(builder.spawn(move || round::run(&server, &following))?);
    Ok(())
}

/// What `REPLICAOF` asks for.
#[derive(Clone)]
pub(crate) enum Order {
    /// The data is replaced when the snapshot of the source arrives.
    Follow(Source),
    /// `NO ONE`: clients can write. An incomplete snapshot is removed.
    End,
    /// `KEEP DATA`: the same, but refused while a snapshot is incomplete.
    EndIfWhole,
}

const INCOMPLETE: CommandError = CommandError::text(
    "TRYAGAIN A snapshot is being loaded, so the server still follows its source",
);

/// # Errors
/// If the mark cannot be written, or the data of a Redis is being loaded from files.
pub(crate) fn replica_of(server: &Arc<Server>, order: Order) -> CommandResult {
    match (&server.cluster, order) {
        (Some(cluster), order) => supervisor::replica_of(server, cluster, &order),
        (None, Order::Follow(source)) => follow(server, source),
        (None, order) => make_independent(server, &order),
    }
}

fn follow(server: &Arc<Server>, source: Source) -> CommandResult {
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
    server.replica.stop_locked(&mut thread);
    refuse_writes(server, &mark.source);
    start(server, &mut thread, mark.source, None).map_err(CommandError::because)
}

fn make_independent(server: &Arc<Server>, order: &Order) -> CommandResult {
    let mut thread = server.replica.thread.lock();
    let Some(before) = server.replica.following() else { return Ok(()) };
    let directory = server.config.current().dir.clone();
    server.replica.stop_locked(&mut thread);
    let mark = Mark::read(&directory).map_err(CommandError::because)?;
    if mark.is_some_and(|mark| mark.standing == Standing::Partial) {
        if matches!(order, Order::EndIfWhole) {
            start(server, &mut thread, before.source.clone(), None)
                .map_err(CommandError::because)?;
            return Err(INCOMPLETE);
        }
        tracing::warn!(source = %before.source, "its snapshot was not complete: removed");
        follow::remove_all(server, &EndSignal::default(), None).map_err(CommandError::because)?;
        server.loading.end();
    }
    let mark = Mark { source: before.source.clone(), standing: Standing::Independent };
    mark.write(&directory).map_err(CommandError::because)?;
    *server.replica.following.lock() = None;
    accept_writes(server);
    let offset = before.offset();
    tracing::info!(source = %mark.source, offset, "independent: clients can write");
    Ok(())
}

fn refuse_writes(server: &Server, source: &Source) {
    server.replica.refuses_writes.store(true, Ordering::Relaxed);
    for client in server.clients.all() {
        server.unblock(&client, UnblockReply::Error);
    }
    tracing::info!(%source, "replica of a Redis: clients can only read");
}

fn accept_writes(server: &Server) {
    expiry::release(&server.store);
    server.replica.refuses_writes.store(false, Ordering::Relaxed);
}
