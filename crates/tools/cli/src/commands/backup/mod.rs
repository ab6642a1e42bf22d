//! The `backup`, `restore` and `backups` subcommands.
//!
//! A logical backup stores data as the commands that recreate it, so it can be taken from a
//! directory or a server and restored to either. The backup crate defines the format.
//!
//! ```text
//!  a directory ─ store ───┐                       ┌─▶ aryavarth-server runs the commands ─▶ a new store
//!                         ├─▶ commands ─▶ place ──┤
//!  a server ──── server ──┘                       └─▶ REPLACEDATA ─▶ a running server or cluster
//! ```

mod list;
mod moment;
mod place;
mod restore;
mod send;
mod server;
mod store;

use std::path::Path;

use aryavarth::BackupReport;
use aryavarth_backup::{Archive, Copied, Directory, OneOff, Slots, Timestamp};
use aryavarth_topology::Position;
use indicatif::HumanBytes;
use serde_json::json;

pub use self::list::list;
use self::place::{Place, refuse_mistyped_url};
pub use self::restore::restore;
use self::store::StoreCommands;
use super::{Context, Location};
use crate::arguments::Backup;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{Scratch, copy_to, refuse_foreign_directory, refuse_url, take_empty_directory};
use crate::output::{Output, Style, counted};
use crate::progress::{Progress, Unit};
use crate::remote::now;

/// The amount of data in a backup.
#[derive(Clone, Copy, Default)]
struct Size {
    keys: u64,
    /// Total length of the backup's encoded commands, in bytes.
    bytes: u64,
}

/// Runs `backup`. Fails with [`Exit::NotEmpty`] if the target is not empty. A partial backup is
/// removed on failure.
pub fn run(arguments: &Backup, context: &Context, output: &mut Output) -> Result<()> {
    if arguments.hard_links {
        return link(&arguments.to, context, output);
    }
    let style = output.style();
    let (size, time) = match Place::of(&arguments.to) {
        Place::Local(path) => {
            refuse_mistyped_url(&path)?;
            refuse_foreign_directory(&path)?;
            let is_new = take_empty_directory(&path)?;
            let scratch = Scratch::create(&path, "backup", is_new)?;
            let backup = OneOff::begin(&Archive::new(Directory(scratch.join(""))))?;
            let written = write(&backup, context, style)?;
            scratch.release(backup.folder().as_ref())?;
            written
        }
        remote => {
            let backup = OneOff::begin(&remote.open()?)?;
            // Cleanup is best effort. If the storage itself has failed, the leftovers remain and
            // are listed as an incomplete backup.
            write(&backup, context, style).inspect_err(|_| _ = backup.discard())?
        }
    };
    let Size { keys, bytes } = size;
    let time = Timestamp(time).to_string();
    let text = format!("backed up {}, {}, as of {time}", counted(keys, "key"), HumanBytes(bytes));
    output.result(&json!({ "keys": keys, "bytes": bytes, "time": time }), &text)
}

/// Writes and seals the backup, and returns its size and timestamp.
fn write(backup: &OneOff, context: &Context, style: Style) -> Result<(Size, u64)> {
    let size = match context.location() {
        Location::Server(endpoint) => server::copy(endpoint, backup, style)?,
        Location::Directory(directory) => {
            let advice = "`backup --hard-links` copies all files of a store";
            let store = StoreCommands::of(context.read_directory(directory)?);
            let copied = store.and_then(|store| copy_store(&store, backup));
            copied.map_err(|failure| failure.hinted(Exit::Input, advice))?
        }
    };
    Ok((size, backup.seal()?))
}

fn copy_store(store: &StoreCommands, backup: &OneOff) -> Result<Size> {
    let time = now().0;
    let mut pieces = backup.shard(1, time);
    let mut bytes = 0;
    let mut progress = Progress::new("backing up", Unit::Bytes);
    let keys = store.visit(None, &mut |database, command| {
        bytes += command.len() as u64;
        progress.update(bytes, None);
        Ok(pieces.add(database, command)?)
    })?;
    let settings = store.settings();
    pieces.complete(Copied { position: Position::ZERO, time, slots: Slots::ALL, settings })?;
    Ok(Size { keys, bytes })
}

/// Runs `backup --hard-links`.
fn link(to: &Path, context: &Context, output: &mut Output) -> Result<()> {
    refuse_url(to)?;
    refuse_mistyped_url(to)?;
    let store = context.read_directory(context.directory()?)?;
    let report = copy_to(to, || store.backup(to))?.map_err(|error| {
        // Override the default hint for a locked store, which would wrongly point at the source.
        Failure::from(error).hinted(Exit::Locked, "another copy is written there: wait for its end")
    })?;
    show_files("backed up", &report, output)
}

fn show_files(done: &str, report: &BackupReport, output: &mut Output) -> Result<()> {
    let json = json!({ "segments": report.segments, "bytes": report.bytes });
    let segments = counted(report.segments, "segment");
    let bytes = HumanBytes(report.bytes);
    output.result(&json, &format!("{done} {segments}, {bytes}"))
}
