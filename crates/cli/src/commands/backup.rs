//! `backup` and `restore`. `restore` also accepts the backup of a cluster.

use aryavarth::{BackupReport, restore};
use indicatif::HumanBytes;
use serde_json::json;

use super::advice::not_to_server;
use super::{Context, Location, archive, cluster};
use crate::arguments::{Backup, Restore};
use crate::backup_set;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{copy_to, refuse_url};
use crate::output::{Output, counted};
use crate::progress::{Progress, Unit};

pub fn run(arguments: &Backup, context: &Context, output: &mut Output) -> Result<()> {
    refuse_url(&arguments.to)?;
    let store = context.read_directory(context.directory()?)?;
    let to = &arguments.to;
    let report = copy_to(to, || store.backup(to))?.map_err(|error| {
        // The hint for a store in use is about the source.
        Failure::from(error).hinted(Exit::Locked, "another copy is written there: wait for its end")
    })?;
    show_result("backed up", &report, output)
}

pub fn run_restore(arguments: &Restore, context: &Context, output: &mut Output) -> Result<()> {
    if let Some(url) = arguments.backup.to_str().filter(|text| text.contains("://")) {
        return archive::restore(url, arguments, context, output);
    }
    if arguments.until.is_some() || arguments.prefix.is_some() || arguments.history.is_some() {
        let text = "--until, --prefix and --history need the URL of a server's `backup-to`, such as file:///backups";
        return Err(Failure::new(Exit::Usage, text));
    }
    if let Location::Server(endpoint) = context.location() {
        return Err(not_to_server(&arguments.backup, endpoint));
    }
    if backup_set::is_there(&arguments.backup) {
        return cluster::restore_to_directory(&arguments.backup, context, output);
    }
    let mut progress = Progress::new("restoring", Unit::Bytes);
    let (from, to) = (&arguments.backup, context.directory()?);
    let report = copy_to(to, || {
        restore(from, to, &context.reading(), |step| {
            progress.update(step.done, Some(step.total));
        })
    })??;
    drop(progress);
    show_result("restored", &report, output)
}

fn show_result(done: &str, report: &BackupReport, output: &mut Output) -> Result<()> {
    let json = json!({ "segments": report.segments, "bytes": report.bytes });
    let (segments, bytes) = (counted(report.segments, "segment"), HumanBytes(report.bytes));
    output.result(&json, &format!("{done} {segments}, {bytes}"))
}
