//! `backups`: lists the backup histories at a location and verifies their objects.

use aryavarth_backup::{BackupHistory, Catalog, Error, RestorePlan, RestorePoint, Timestamp};
use serde::Serialize;

use super::location::BackupLocation;
use crate::arguments::ListBackupsArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Output, pluralize};

#[derive(Serialize)]
struct Listing {
    history: String,
    full_backups: Vec<FullBackupRow>,
    restorable: Vec<Window>,
    /// The reason why the latest writes cannot be restored, or `None` if they can.
    end_unreachable: Option<String>,
    corrupt: Vec<String>,
}

#[derive(Serialize)]
struct FullBackupRow {
    shard: u16,
    time: String,
    state: &'static str,
}

#[derive(Serialize)]
struct Window {
    from: String,
    to: String,
}

/// Runs `backups`. After printing the list, fails if any object is corrupt or the latest writes
/// cannot be restored.
pub fn list(arguments: &ListBackupsArgs, output: &mut Output) -> Result<()> {
    let histories = BackupLocation::parse(&arguments.source).open()?.histories()?;
    let newest = histories.last().ok_or(Error::Empty)?;
    let end = RestorePlan::new(&newest.catalog, RestorePoint::End);
    let mut listings = Vec::new();
    for BackupHistory { id, archive, catalog } in &histories {
        let corrupt = if arguments.list_only { Vec::new() } else { archive.verify(catalog)? };
        listings.push(listing(id, catalog, &corrupt));
    }
    for listing in &listings {
        let mut lines = vec![format!("history      {}", listing.history)];
        // Standalone and replicated servers back up all their keys as shard 1.
        let is_sharded = listing.full_backups.iter().any(|full| full.shard > 1);
        for FullBackupRow { shard, time, state } in &listing.full_backups {
            let shard = if is_sharded { format!("shard {shard}  ") } else { String::new() };
            lines.push(format!("full backup  {time}  {shard}{state}"));
        }
        lines.extend(
            listing.restorable.iter().map(|it| format!("restorable   {} to {}", it.from, it.to)),
        );
        lines.extend(listing.corrupt.iter().cloned());
        if !arguments.list_only && listing.corrupt.is_empty() {
            lines.push("all checksums match".to_owned());
        }
        output.print_result(listing, &lines.join("\n"))?;
    }
    output.flush()?;
    let corrupt: u64 = listings.iter().map(|it| it.corrupt.len() as u64).sum();
    if corrupt > 0 {
        return Err(Failure::new(
            Exit::Corrupt,
            format!("corrupt: {}", pluralize(corrupt, "object")),
        ));
    }
    match end {
        Ok(_) => Ok(()),
        Err(error @ Error::Incomplete(_)) => Err(error.into()),
        Err(why) => {
            let text = format!("the newest writes cannot be restored: {why}");
            Err(Failure::new(Exit::ChangesLost, text))
        }
    }
}

fn listing(id: &str, catalog: &Catalog, corrupt: &[Error]) -> Listing {
    let text = |time: u64| Timestamp(time).to_string();
    let mut fulls = Vec::new();
    for (all, state) in
        [(&catalog.fulls, "complete"), (&catalog.broken, "incomplete: a piece is missing")]
    {
        fulls.extend(all.iter().map(|it| (it.time, it.attempt.shard, state)));
    }
    let unfinished = catalog.unfinished_attempts();
    fulls.extend(unfinished.map(|it| (it.began, it.shard, "incomplete: running or interrupted")));
    fulls.sort_unstable();
    let full = |(time, shard, state)| FullBackupRow { shard, time: text(time), state };
    let windows = RestorePlan::restorable_time_ranges(catalog).into_iter();
    Listing {
        history: id.to_owned(),
        full_backups: fulls.into_iter().map(full).collect(),
        restorable: windows
            .map(|it| Window { from: text(*it.start()), to: text(*it.end()) })
            .collect(),
        end_unreachable: RestorePlan::new(catalog, RestorePoint::End)
            .err()
            .map(|error| error.to_string()),
        corrupt: corrupt.iter().map(Error::to_string).collect(),
    }
}
