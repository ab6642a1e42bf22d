//! Implements `BGREWRITEAOF`, which writes Redis append-only files so that a copy of them can
//! restore the data.
//!
//! ```text
//!  snapshot ─────────▶ base file
//!  replication feed ─▶ incremental file ─ size limit reached ─▶ files marked as outdated
//! ```
//!
//! With `appendonly no`, only the base file is written, as in Redis. Otherwise, a thread appends
//! each committed change just after the client has received its reply. The store does not depend on
//! these files, so the thread does not keep them up to date indefinitely. When it exits, it marks
//! the files as outdated.

use std::cell::{Cell, RefCell};
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_base::heap::BulkJob;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_settings::ReplicaFormat;
use aryavarth_write_path::EncodedCommands;
use parking_lot::Mutex;

use super::{TICK, upkeep};
use crate::rdb_files::{
    AppendOnlyFiles, DataFileChoice, Dump, IncrementalAof, check_running, own_files, write_file,
};
use crate::server::Server;

/// The server stops appending to the AOF once the appended data exceeds both this many bytes and
/// the size of the base file. Redis would start a new rewrite at that point.
const APPENDED_LENGTH: u64 = 64 << 20;
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// How often new commands are appended while the AOF base file is still being written.
const APPEND_INTERVAL: Duration = Duration::from_millis(10);
/// The commands of the feed that change no data.
const MESSAGES: [&str; 4] = ["PING", "PUBLISH", "SPUBLISH", "REPLCONF"];

#[derive(Default)]
pub(crate) struct AofRewriteState {
    status: Mutex<RewriteStatus>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// The state of append-only file rewrites, as reported by `INFO`.
#[derive(Clone, Copy, Default)]
pub(crate) struct RewriteStatus {
    pub is_under_way: bool,
    /// When the latest rewrite began, on the monotonic clock.
    began: Duration,
    pub has_failed: bool,
    pub count: u64,
    /// Duration of the last rewrite, in seconds.
    pub seconds: Option<u64>,
}

impl RewriteStatus {
    /// Returns for how many seconds the current rewrite has been running, if there is one.
    pub fn elapsed_seconds(&self) -> Option<u64> {
        self.is_under_way.then(|| clock::monotonic_now().saturating_sub(self.began).as_secs())
    }
}

impl AofRewriteState {
    pub fn status(&self) -> RewriteStatus {
        *self.status.lock()
    }

    /// Waits for the rewrite thread to exit. Call this during shutdown, once no client can start
    /// another rewrite.
    pub fn join_thread(&self) {
        if let Some(thread) = self.thread.lock().take() {
            thread.join().expect("the thread does not panic");
        }
    }
}

/// Starts rewriting the append-only files in the background.
///
/// # Errors
/// Fails if a rewrite is already in progress, or if this server cannot write append-only files.
pub(crate) fn start(server: &Arc<Server>) -> CommandResult {
    if server.cluster.is_some() || !server.checkpoints.is_file_saving_enabled() {
        return Err(CommandError::text(
            "ERR this server writes no append-only files while it runs: use `aryavarth backup`",
        ));
    }
    if server.transience.is_transient() {
        return Err(CommandError::text(
            "ERR this server keeps nothing: use SAVE, or CONFIG SET appendonly yes",
        ));
    }
    if appends(server) {
        upkeep::start_maintenance_thread(server).map_err(CommandError::from_reason)?;
    }
    let rewrites = &server.primary.rewrites;
    let mut status = rewrites.status.lock();
    if std::mem::replace(&mut status.is_under_way, true) {
        return Err(CommandError::text(
            "ERR Background append only file rewriting already in progress",
        ));
    }
    status.began = clock::monotonic_now();
    drop(status);
    let mut thread = rewrites.thread.lock();
    let own = Arc::clone(server);
    let earlier = thread.take();
    let started = std::thread::Builder::new().name("aryavarth-aof".to_owned()).spawn(move || {
        earlier.into_iter().for_each(|it| it.join().expect("the thread does not panic"));
        run(&own);
    });
    *thread = Some(started.map_err(|error| {
        rewrites.status.lock().is_under_way = false;
        CommandError::new(format!("ERR cannot start a thread: {error}"))
    })?);
    Ok(())
}

/// Returns whether Redis would keep appending to the files under the current settings.
fn appends(server: &Server) -> bool {
    DataFileChoice::from_config(&server.config.snapshot(), server.config.sources())
        != DataFileChoice::Rdb
}

fn check_format(server: &Server) -> io::Result<()> {
    match server.config.snapshot().replica_format {
        ReplicaFormat::Redis6 | ReplicaFormat::Redis7 => Err(io::Error::other(
            "with this `replica-format`, append-only files would lack data: use BGSAVE",
        )),
        _ => Ok(()),
    }
}

fn run(server: &Server) {
    // Wait for any load to finish, because it may be reading the files that are about to be
    // replaced.
    while server.loading.is_active() {
        if server.data.shutdown_signal().wait_timeout(TICK) {
            return;
        }
    }
    let began = clock::monotonic_now();
    let rewrites = &server.primary.rewrites;
    let end = |status: &mut RewriteStatus, outcome: Result<(), &io::Error>| {
        if let Err(error) = outcome {
            tracing::warn!(%error, "failed to write the append-only files");
        }
        let seconds = Some(clock::monotonic_now().saturating_sub(began).as_secs());
        let has_failed = outcome.is_err();
        let count = status.count + 1;
        *status = RewriteStatus { is_under_way: false, began, has_failed, count, seconds };
    };
    if !appends(server) {
        let outcome = rewrite(server);
        if outcome.is_err() && own_files::is_aof_maintained(&server.config.snapshot()) {
            mark_outdated(server);
        }
        // Check the setting again under the lock, because a concurrent `CONFIG SET appendonly yes`
        // cannot start its own rewrite while this one is running.
        let mut status = rewrites.status.lock();
        if !appends(server) {
            return end(&mut status, outcome.as_ref().copied());
        }
    }
    match rewrite_with_feed(server) {
        Ok((mut later, base_length)) => {
            end(&mut rewrites.status.lock(), Ok(()));
            let why = follow(server, &mut later, base_length.max(APPENDED_LENGTH));
            tracing::info!(%why, "append-only files outdated: send BGREWRITEAOF before copying them");
            stop_appending(server);
        }
        Err(error) => {
            stop_appending(server);
            end(&mut rewrites.status.lock(), Err(&error));
        }
    }
}

fn rewrite(server: &Server) -> io::Result<()> {
    let config = server.config.snapshot();
    let (renewal, _) = AppendOnlyFiles::from_config(&config).begin_rewrite()?;
    let (dump, ()) = Dump::begin(server, BulkJob::AofRewrite, server.data.queue_ids(), || ())?;
    write_file(&config, dump, renewal.base_file_path(), || check_running(&server.data))?;
    renewal.finish().map(drop)
}

/// Writes the base file while capturing concurrent changes. Returns the incremental file and the
/// length of the base.
fn rewrite_with_feed(server: &Server) -> io::Result<(IncrementalAof, u64)> {
    let config = server.config.snapshot();
    let files = AppendOnlyFiles::from_config(&config);
    files.mark_outdated()?;
    check_format(server)?;
    let (renewal, later) = files.begin_rewrite()?;
    let (dump, ()) = Dump::begin(server, BulkJob::AofRewrite, server.data.queue_ids(), || {
        server.primary.feed.start_capture(server.replica.offset_tracker.position());
        server.notifier.refresh_write_observer();
    })?;
    let later = RefCell::new(later);
    let appended_at = Cell::new(clock::monotonic_now());
    write_file(&config, dump, renewal.base_file_path(), || {
        if clock::monotonic_now().saturating_sub(appended_at.get()) >= APPEND_INTERVAL {
            append(server, &mut later.borrow_mut(), Duration::ZERO)?;
            appended_at.set(clock::monotonic_now());
        }
        check_running(&server.data)
    })?;
    let mut later = later.into_inner();
    append(server, &mut later, Duration::ZERO)?;
    let (_, base_length) = renewal.finish()?;
    append(server, &mut later, Duration::ZERO)?;
    Ok((later, base_length))
}

/// Appends changes to the incremental AOF file. Stops when the file has grown by more than `length`
/// bytes or when something else prevents further appends, and returns the reason for stopping.
fn follow(server: &Server, later: &mut IncrementalAof, length: u64) -> io::Error {
    let limit = later.length() + length;
    let mut synced = 0;
    let mut synced_at = clock::monotonic_now();
    let mut step = || {
        append(server, later, TICK)?;
        check_running(&server.data)?;
        check_format(server)?;
        if later.length() > synced && clock::monotonic_now() >= synced_at + SYNC_INTERVAL {
            later.sync()?;
            (synced, synced_at) = (later.length(), clock::monotonic_now());
        }
        let why = match later.length() {
            length if length > limit => "too much was written since the rewrite",
            _ if server.primary.rewrites.status().is_under_way => "a new rewrite has begun",
            _ if !appends(server) => "`appendonly` is off",
            _ => return Ok(()),
        };
        Err(io::Error::other(why))
    };
    loop {
        if let Err(why) = step() {
            return why;
        }
    }
}

fn append(server: &Server, later: &mut IncrementalAof, timeout: Duration) -> io::Result<()> {
    let commands = server.primary.feed.read_captured_commands(timeout).map_err(io::Error::other)?;
    let mut changes = Vec::with_capacity(commands.len());
    EncodedCommands::for_each_command(&commands, |words, packed| {
        if !MESSAGES.iter().any(|name| words.matches_keyword(0, name)) {
            changes.extend_from_slice(packed);
        }
    });
    if changes.is_empty() { Ok(()) } else { later.append(&changes) }
}

/// Marks the files as outdated so that Redis refuses to load them. If marking fails, `INFO` and the
/// metrics report a failure.
fn mark_outdated(server: &Server) {
    if let Err(error) = AppendOnlyFiles::from_config(&server.config.snapshot()).mark_outdated() {
        tracing::warn!(%error, "failed to mark the append-only files as outdated: Redis would still load them");
        server.primary.rewrites.status.lock().has_failed = true;
    }
}

fn stop_appending(server: &Server) {
    mark_outdated(server);
    server.primary.feed.stop_capture();
}
