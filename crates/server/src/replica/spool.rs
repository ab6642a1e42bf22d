//! The snapshots of a source, on disk beside the data that they will replace.
//!
//! ```text
//!  receive, check ─▶ snapshots-arriving/N.rdb ─ rename ─▶ snapshots-to-load/N.rdb ─▶ remove old data, load ─▶ delete
//! ```
//!
//! On a single server, the rename is the durable step that replaces the data. Before it, clients read the old
//! data. After it, they get `-LOADING`, and a restart loads the files again without the source.

#![allow(clippy::disallowed_methods, reason = "the files are no part of the store")]

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth::limits::{MAX_KEY_LENGTH, MAX_VALUE_LENGTH};
use aryavarth_resp::cmd;

use super::EndSignal;
use super::follow::{Failure, check, flush, remove_all};
use super::link::{Input, Length};
use crate::dump_files::{Applier, Refused, command_for};
use crate::server::Server;
use crate::value::rdb::{Item, Snapshot};

const ARRIVING: &str = "snapshots-arriving";
const COMMITTED: &str = "snapshots-to-load";
const BUFFER: usize = 1 << 20;

/// The snapshots of all masters of a source. Dropping it deletes those that are not committed.
pub(super) struct Spool {
    directory: PathBuf,
}

impl Spool {
    pub fn new(directory: &Path) -> Spool {
        let spool = Spool { directory: directory.to_owned() };
        spool.discard();
        spool
    }

    /// Stores the snapshot of a master, and opens it for [`load`].
    ///
    /// # Errors
    /// If it is incomplete, or has something that this server cannot keep.
    pub fn receive(
        &self,
        server: &Server,
        master: usize,
        (input, length): (&mut Input, Length),
    ) -> Result<File, Failure> {
        let folder = self.directory.join(ARRIVING);
        fs::create_dir_all(&folder)?;
        let path = folder.join(format!("{master}.rdb"));
        let copy = BufWriter::with_capacity(BUFFER, File::create(&path)?);
        let mut tee = Tee { input, copy, written: Ok(()) };
        let mut snapshot = Snapshot::open_base(&mut tee, MAX_VALUE_LENGTH)?;
        while let Some(item) = snapshot.read()? {
            if let Err(error) = fits(server, &item)?.and_then(|()| command_for(item)) {
                check(server, &[Refused { offset: snapshot.offset(), error }])?;
            }
        }
        if let Length::Until(end) = length {
            let mut found = vec![0; end.len()];
            tee.input.read_exact(&mut found)?;
            if found != end {
                return Err(Failure::Differs("its snapshot has a wrong end".to_owned()));
            }
        }
        tee.written?;
        tee.copy.flush()?;
        tee.copy.get_ref().sync_all()?;
        Ok(File::open(&path)?)
    }

    /// Makes the received snapshots the data of a single server.
    pub fn commit(&self) -> io::Result<()> {
        let arriving = self.directory.join(ARRIVING);
        File::open(&arriving)?.sync_all()?;
        fs::rename(arriving, self.directory.join(COMMITTED))?;
        File::open(&self.directory)?.sync_all()
    }

    /// Deletes the snapshots, which the store must have durably.
    pub fn finish(&self) -> io::Result<()> {
        self.discard();
        if is_committed(&self.directory) {
            // One step, so that a restart never loads only some of the files.
            fs::rename(self.directory.join(COMMITTED), self.directory.join(ARRIVING))?;
            File::open(&self.directory)?.sync_all()?;
            self.discard();
        }
        Ok(())
    }

    fn discard(&self) {
        // The folder is usually missing.
        let _ = fs::remove_dir_all(self.directory.join(ARRIVING));
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.discard();
    }
}

/// Whether committed snapshots wait to be loaded.
pub(super) fn is_committed(directory: &Path) -> bool {
    directory.join(COMMITTED).exists()
}

/// Loads the committed snapshots of a single server, if their load was interrupted.
///
/// # Errors
/// If the server refuses them. They stay, and clients still get `-LOADING`.
pub(super) fn recover(server: &Arc<Server>) -> Result<(), Failure> {
    let directory = server.config.current().dir.clone();
    if server.cluster.is_some() || !is_committed(&directory) {
        return Ok(());
    }
    tracing::warn!("load of a snapshot interrupted: it begins again");
    server.loading.begin(0);
    remove_all(server, &EndSignal::default(), None)?;
    for entry in fs::read_dir(directory.join(COMMITTED))? {
        load(server, File::open(entry?.path())?, &mut Applier::open(server)?, || ())?;
    }
    server.store.sync().map_err(io::Error::other)?;
    Spool::new(&directory).finish()?;
    server.loading.end();
    Ok(())
}

/// Applies a received snapshot, and selects the database in which the master's stream continues. Calls
/// `heartbeat` after each batch.
pub(super) fn load(
    server: &Server,
    file: File,
    applier: &mut Applier<'_>,
    mut heartbeat: impl FnMut(),
) -> Result<(), Failure> {
    server.loading.add_total(file.metadata()?.len());
    let mut snapshot =
        Snapshot::open_base(BufReader::with_capacity(BUFFER, file), MAX_VALUE_LENGTH)?;
    let mut counted = 0;
    while let Some(item) = snapshot.read()? {
        let offset = snapshot.offset();
        // `receive` has reported the items that are skipped.
        if let Ok(command) = fits(server, &item)?.and_then(|()| command_for(item)) {
            applier.add(&command, offset);
        }
        if applier.is_full() {
            flush(server, applier, 1)?;
            let added = offset - std::mem::replace(&mut counted, offset);
            server.loading.loaded_bytes.fetch_add(added, Ordering::Relaxed);
            heartbeat();
        }
    }
    applier.add(&cmd("SELECT").number(snapshot.stream_database()), snapshot.offset());
    flush(server, applier, 0)
}

/// Checks an item against the limits of this server. The inner error concerns one key, which can be skipped.
fn fits(server: &Server, item: &Item) -> Result<Result<(), String>, Failure> {
    let exists = |number| i64::try_from(number).is_ok_and(|it| server.databases.find(it).is_some());
    match item {
        Item::Database(number) if !exists(*number) => Err(Failure::Differs(format!(
            "its snapshot has database {number}, which this server lacks: raise `databases`"
        ))),
        Item::Entry(entry) if !(1..=MAX_KEY_LENGTH).contains(&entry.key.len()) => {
            Ok(Err(format!("a key has {} bytes", entry.key.len())))
        }
        _ => Ok(Ok(())),
    }
}

/// Copies all bytes that are read.
struct Tee<'i> {
    input: &'i mut Input,
    copy: BufWriter<File>,
    written: io::Result<()>,
}

impl Read for Tee<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(into)?;
        self.consume(count);
        Ok(count)
    }
}

impl BufRead for Tee<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        std::mem::replace(&mut self.written, Ok(()))?;
        self.input.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        if self.written.is_ok() {
            self.written = self.copy.write_all(&self.input.buffer()[..count]);
        }
        self.input.consume(count);
    }
}
