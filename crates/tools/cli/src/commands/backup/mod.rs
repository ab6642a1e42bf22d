//! The `backup`, `restore` and `backups` subcommands.
//!
//! A logical backup stores data as the commands that recreate it, so it can be taken from a
//! directory or a server and restored to either. The backup crate defines the format.
//!
//! ```text
//!  directory ─┐                                   ┌─▶ replay in aryavarth-server ─▶ new store
//!             ├─▶ commands ─▶ backup location ────┤
//!  server ────┘                                   └─▶ REPLACEDATA ─▶ running server or cluster
//! ```

mod list;
mod location;
mod restore;
mod send;
mod server;
mod snapshot;
mod store;

use std::path::Path;

use aryavarth::BackupReport;
use aryavarth_backup::{
    Archive, BackupSlotRange, LocalDirectoryStorage, OneOffBackup, ShardSnapshotInfo, Timestamp,
};
use aryavarth_topology::ChangeStreamPosition;
use indicatif::HumanBytes;
use serde_json::json;

pub use self::list::list;
use self::location::{BackupLocation, reject_mistyped_url};
pub use self::restore::restore;
use self::store::StoreDump;
use super::{Context, StoreLocation};
use crate::arguments::BackupArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{
    ScratchDir, check_directory_owner, copy_with_signal_cleanup, ensure_empty_directory, reject_url,
};
use crate::output::{Output, OutputStyle, pluralize};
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
pub fn run(arguments: &BackupArgs, context: &Context, output: &mut Output) -> Result<()> {
    if arguments.hard_links {
        return link(&arguments.to, context, output);
    }
    let style = output.style();
    let (size, time) = match BackupLocation::parse(&arguments.to) {
        BackupLocation::Local(path) => {
            reject_mistyped_url(&path)?;
            check_directory_owner(&path)?;
            let is_new = ensure_empty_directory(&path)?;
            let scratch = ScratchDir::create(&path, "backup", is_new)?;
            let backup =
                OneOffBackup::begin(&Archive::new(LocalDirectoryStorage(scratch.join(""))))?;
            let written = write(&backup, context, style)?;
            scratch.move_to_parent(backup.folder().as_ref())?;
            written
        }
        remote => {
            let backup = OneOffBackup::begin(&remote.open()?)?;
            // Cleanup is best effort. If the storage itself has failed, the leftovers remain and
            // are listed as an incomplete backup.
            write(&backup, context, style).inspect_err(|_| _ = backup.discard())?
        }
    };
    let Size { keys, bytes } = size;
    let time = Timestamp(time).to_string();
    let text = format!("backed up {}, {}, as of {time}", pluralize(keys, "key"), HumanBytes(bytes));
    output.print_result(&json!({ "keys": keys, "bytes": bytes, "time": time }), &text)
}

/// Writes and seals the backup, and returns its size and timestamp.
fn write(backup: &OneOffBackup, context: &Context, style: OutputStyle) -> Result<(Size, u64)> {
    let size = match context.location() {
        StoreLocation::Server(endpoint) => server::copy_shards(endpoint, backup, style)?,
        StoreLocation::Directory(directory) => {
            let advice = "`backup --hard-links` copies all files of a store";
            let store = StoreDump::new(context.open_directory_for_read(directory)?);
            let copied = store.and_then(|store| copy_store(&store, backup));
            copied.map_err(|failure| failure.with_hint_if_exit_code(Exit::Input, advice))?
        }
    };
    Ok((size, backup.seal()?))
}

fn copy_store(store: &StoreDump, backup: &OneOffBackup) -> Result<Size> {
    let time = now().0;
    let mut pieces = backup.begin_shard(1, time);
    let mut bytes = 0;
    let mut progress = Progress::new("backing up", Unit::Bytes);
    let keys = store.for_each_command(None, &mut |database, command| {
        bytes += command.len() as u64;
        progress.update(bytes, None);
        Ok(pieces.add(database, command)?)
    })?;
    let settings = store.required_settings();
    pieces.complete(ShardSnapshotInfo {
        position: ChangeStreamPosition::ZERO,
        time,
        slots: BackupSlotRange::ALL,
        settings,
    })?;
    Ok(Size { keys, bytes })
}

/// Runs `backup --hard-links`.
fn link(to: &Path, context: &Context, output: &mut Output) -> Result<()> {
    reject_url(to)?;
    reject_mistyped_url(to)?;
    // Segments must be sealed before they are linked, which requires write access.
    let store = context.open_writable_if_permitted(context.directory()?)?;
    let report = copy_with_signal_cleanup(to, || store.backup(to))?.map_err(|error| {
        // A lock error here concerns the destination, so override the default hint, which refers to
        // the source store.
        Failure::from(error)
            .with_hint_if_exit_code(Exit::Locked, "another copy is written there: wait for its end")
    })?;
    show_files("backed up", &report, output)
}

fn show_files(done: &str, report: &BackupReport, output: &mut Output) -> Result<()> {
    let json = json!({ "segments": report.segments, "bytes": report.bytes });
    let segments = pluralize(report.segments, "segment");
    let bytes = HumanBytes(report.bytes);
    output.print_result(&json, &format!("{done} {segments}, {bytes}"))
}
