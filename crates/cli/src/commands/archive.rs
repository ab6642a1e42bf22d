//! `backups` and `restore URL`. The server's program does the work, as it has the client for object storage
//! and runs the commands of the log. It prints one JSON object: its result, or why it has failed.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};

use aryavarth::SEGMENTS;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Context, Location, serve};
use crate::arguments::{Backups, Restore};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{Scratch, take_empty_directory};
use crate::output::{Output, counted};

/// The exit codes of the server's program when it has failed.
const FAILURES: [Exit; 4] = [Exit::Usage, Exit::Damage, Exit::NoStore, Exit::ChangesLost];

#[derive(Deserialize, Serialize)]
struct Listing {
    history: String,
    full_backups: Vec<FullBackup>,
    restorable: Vec<Window>,
    /// Why the newest writes cannot be restored.
    end_unreachable: Option<String>,
    corrupt: Vec<String>,
}

#[derive(Deserialize, Serialize)]
struct FullBackup {
    shard: u16,
    time: String,
    state: String,
}

#[derive(Deserialize, Serialize)]
struct Window {
    from: String,
    to: String,
}

/// Runs `backups`. Fails after the list if an object is corrupt, or the newest writes cannot be restored.
pub fn list(arguments: &Backups, output: &mut Output) -> Result<()> {
    let task = if arguments.list_only { "list" } else { "verify" };
    let listings = ask(&[task.as_ref(), arguments.url.as_ref()])?;
    let listings: Vec<Listing> = serde_json::from_value(listings).map_err(|_| no_answer())?;
    for listing in &listings {
        let mut lines = vec![format!("history      {}", listing.history)];
        let fulls = listing.full_backups.iter();
        lines.extend(
            fulls.map(|it| format!("full backup  {}  shard {}  {}", it.time, it.shard, it.state)),
        );
        lines.extend(
            listing.restorable.iter().map(|it| format!("restorable   {} to {}", it.from, it.to)),
        );
        lines.extend(listing.corrupt.iter().cloned());
        if !arguments.list_only && listing.corrupt.is_empty() {
            lines.push("all checksums match".to_owned());
        }
        output.result(listing, &lines.join("\n"))?;
    }
    output.flush()?;
    let corrupt: u64 = listings.iter().map(|it| it.corrupt.len() as u64).sum();
    if corrupt > 0 {
        return Err(Failure::new(Exit::Damage, format!("corrupt: {}", counted(corrupt, "object"))));
    }
    let unreachable = |why| format!("the newest writes cannot be restored: {why}");
    let why = listings.last().and_then(|newest| newest.end_unreachable.as_ref());
    why.map_or(Ok(()), |why| Err(Failure::new(Exit::ChangesLost, unreachable(why))))
}

/// Runs `restore URL`. The store appears in its directory only when it is complete.
pub fn restore(
    url: &str,
    arguments: &Restore,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let Location::Directory(directory) = context.location() else {
        let advice = "restore with --dir, then start a server, or the first node of a cluster, on that directory";
        return Err(Failure::new(Exit::Usage, "a restore from a URL creates a directory")
            .hinted(Exit::Usage, advice));
    };
    let is_new = take_empty_directory(directory)?;
    let scratch = Scratch::create(directory, "restore", is_new)?;
    let (store, until) = (scratch.join("store"), arguments.until.as_deref().unwrap_or("end"));
    let prefix = arguments.prefix.as_deref().unwrap_or_default();
    let history = arguments.history.as_deref().unwrap_or_default();
    let restored = ask(&[
        "restore".as_ref(),
        url.as_ref(),
        history.as_ref(),
        store.as_ref(),
        until.as_ref(),
        prefix,
    ]);
    let advice = "`aryavarth backups URL` lists the times that --until can restore";
    let restored = restored.map_err(|failure| failure.hinted(Exit::ChangesLost, advice))?;
    let (keys, time) =
        restored["keys"].as_u64().zip(restored["time"].as_str()).ok_or_else(no_answer)?;
    scratch.release(&Path::new("store").join(SEGMENTS))?;
    output.result(&restored, &format!("restored {} as of {time}", counted(keys, "key")))
}

fn ask(words: &[&OsStr]) -> Result<Value> {
    let mut program = Command::new(serve::program());
    let ended = program.arg("--archive").args(words).stderr(Stdio::inherit()).output();
    let ended = ended.map_err(|error| serve::cannot_start(&error))?;
    let answer: Value = serde_json::from_slice(&ended.stdout).map_err(|_| no_answer())?;
    if ended.status.success() {
        return Ok(answer);
    }
    let exit = FAILURES.into_iter().find(|exit| ended.status.code() == Some(exit.code().into()));
    Err(Failure::new(exit.unwrap_or(Exit::Io), answer["error"].as_str().ok_or_else(no_answer)?))
}

fn no_answer() -> Failure {
    Failure::new(
        Exit::Io,
        "aryavarth-server ended without a result: it was killed, or has another version",
    )
}
