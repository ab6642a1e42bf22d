//! Streams an RDB file to a client, as requested by `redis-cli --rdb`.
//!
//! ```text
//!  sending thread: encodes keys as RDB chunks ─▶ bounded channel ─▶ worker ─▶ client
//! ```
//!
//! The channel holds only a few chunks, so a slow client delays only the sending thread, and
//! nothing is written to disk.

use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use aryavarth_base::clock;
use aryavarth_base::heap::BulkJob;
use aryavarth_connections::clients::Client;
use aryavarth_connections::net::{ChunkReceiver, WorkerMessage};
use aryavarth_diagnostics::known_files::KnownFiles;
use aryavarth_diagnostics::rdb_header::RdbOriginHeader;

use super::dump::Dump;
use super::own_files;
use super::save::{RdbContent, choose_rdb_format, dump_path};
use crate::server::Server;

/// Size of each chunk passed to the client's worker, in bytes.
const CHUNK_SIZE: usize = 64 << 10;
/// Number of chunks that the sending thread may prepare in advance.
const AHEAD: usize = 4;
/// Seconds allowed for a client to write the last chunk to its file.
const WRITE_DELAY: u64 = 5;
/// Maximum number of concurrent RDB transfers.
const MAX_TRANSFERS: usize = 8;

/// Starts sending an RDB file. `before` and `after` are the prefix and suffix that frame the file.
/// If the transfer fails later, the suffix is not sent.
///
/// # Errors
/// Fails if there are too many transfers, or if a thread cannot be spawned.
pub(crate) fn send_rdb(
    server: &Arc<Server>,
    client: &Arc<Client>,
    content: RdbContent,
    [before, after]: [String; 2],
) -> io::Result<ChunkReceiver> {
    // Each transfer holds a clone of this `Arc`, so its reference count tracks the number of
    // transfers.
    let guard = Arc::clone(&server.primary.transfers);
    if Arc::strong_count(&guard) > MAX_TRANSFERS + 1 {
        return Err(io::Error::other("too many clients receive an RDB file: try again later"));
    }
    start_transfer(server, client, move |server, client, mut to| {
        let _guard = guard;
        let id = client.id().0;
        to.next = before.into_bytes();
        let sent = write_rdb(server, &mut to, content).and_then(|keys| {
            to.write_all(after.as_bytes())?;
            to.flush().map(|()| keys)
        });
        match sent {
            Ok(keys) => tracing::info!(client = id, keys, "RDB file sent"),
            Err(error) => tracing::warn!(client = id, %error, "failed to send the RDB file"),
        }
    })
}

/// Writes a snapshot to the given writer in RDB format, and returns the number of keys.
fn write_rdb(
    server: &Server,
    to: &mut ClientChunkWriter<'_>,
    content: RdbContent,
) -> io::Result<u64> {
    let (mut dump, ()) = Dump::begin(server, BulkJob::Export, server.data.queue_ids(), || ())?;
    if content == RdbContent::Functions {
        dump.databases.clear();
    }
    let format = choose_rdb_format(&server.config.snapshot(), &dump, || Ok(()))?;
    let now = clock::wall_clock_now().as_secs().to_string();
    record_transfer(server, dump.header, u64::MAX);
    let written = dump.write_rdb(to, format, &[("ctime", &now)]);
    record_transfer(server, dump.header, clock::wall_clock_now().as_secs() + WRITE_DELAY);
    Ok(written?.keys)
}

/// Records that an RDB file was sent to a client. If the client saves that file into `dir`, this
/// record keeps the next startup from mistaking it for a restored backup.
fn record_transfer(server: &Server, header: RdbOriginHeader, until: u64) {
    let config = server.config.snapshot();
    let note = |known: &mut KnownFiles| {
        known.record_if_downloaded(&dump_path(&config))?;
        known.record_rdb_transfer(header, until);
        Ok(())
    };
    if server.checkpoints.is_file_saving_enabled()
        && !server.transience.is_transient()
        && let Err(error) = own_files::update_known_files(&config, note)
    {
        tracing::warn!(%error, "failed to record the RDB transfer: if its file is placed in `dir`, it will be loaded at startup");
    }
}

/// Runs `write` on a new thread and streams its output to the client.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(crate) fn start_transfer(
    server: &Arc<Server>,
    client: &Arc<Client>,
    write: impl FnOnce(&Arc<Server>, &Client, ClientChunkWriter<'_>) + Send + 'static,
) -> io::Result<ChunkReceiver> {
    let (pieces, receiver) = sync_channel(AHEAD);
    let server = Arc::clone(server);
    let client = Arc::clone(client);
    std::thread::Builder::new().name("aryavarth-send".to_owned()).spawn(move || {
        let to = ClientChunkWriter {
            server: &server,
            client: &client,
            pieces: Some(pieces),
            next: Vec::new(),
        };
        write(&server, &client, to);
    })?;
    Ok(ChunkReceiver::new(receiver))
}

/// A writer that passes bytes in chunks to the worker that serves a client.
pub(crate) struct ClientChunkWriter<'s> {
    server: &'s Server,
    client: &'s Client,
    /// The channel to the worker. It is `None` only while this writer is being dropped.
    pieces: Option<SyncSender<Vec<u8>>>,
    next: Vec<u8>,
}

impl ClientChunkWriter<'_> {
    /// Sends a chunk without buffering it. Any earlier writes must have been flushed.
    ///
    /// # Errors
    /// Fails if the client has disconnected.
    pub fn send(&self, piece: Vec<u8>) -> io::Result<()> {
        let sent = self.pieces.as_ref().is_some_and(|pieces| pieces.send(piece).is_ok());
        if !sent {
            return Err(io::Error::new(ErrorKind::BrokenPipe, "the client has left"));
        }
        self.wake_worker();
        Ok(())
    }

    fn wake_worker(&self) {
        self.server.workers.all()[self.client.worker_index()]
            .send(WorkerMessage::Refill(self.client.id()));
    }
}

impl Write for ClientChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(CHUNK_SIZE - self.next.len());
        self.next.extend_from_slice(&bytes[..taken]);
        if self.next.len() == CHUNK_SIZE {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece = std::mem::replace(&mut self.next, Vec::with_capacity(CHUNK_SIZE));
        if piece.is_empty() { Ok(()) } else { self.send(piece) }
    }
}

impl Drop for ClientChunkWriter<'_> {
    fn drop(&mut self) {
        // Close the channel before waking the worker, so that it sees the end of the transfer.
        self.pieces = None;
        self.wake_worker();
    }
}
