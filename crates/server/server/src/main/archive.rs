//! Backup operations that the command-line tool delegates to this program, because it cannot itself
//! access object storage or run commands.
//!
//! ```text
//!  --archive storage URL
//!      serves object storage requests that arrive on standard input
//!  --archive restore URL|PATH HISTORY DIRECTORY end|TIME|POSITION PREFIX [skip]
//!      restores a backup and prints the result as a JSON object
//! ```

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::process::ExitCode;

use aryavarth_backup::{
    Archive, BackupHistory, Error, LocalDirectoryStorage, RestorePlan, RestorePoint, Result,
    Timestamp, serve_storage_requests,
};
use aryavarth_diagnostics::exit::Exit;
use aryavarth_object_storage::ObjectStorage;
use aryavarth_os::panics::exit_on_panic;
use aryavarth_server::restore::{RejectedKeyPolicy, RestoreSummary, restore};
use aryavarth_settings::is_url;
use serde_json::{Value, json};

/// The first command-line argument, which selects archive mode.
pub const MODE_FLAG: &str = "--archive";

pub fn main() -> ExitCode {
    exit_on_panic(Exit::Panicked.code().into());
    let ended = match &aryavarth_diagnostics::arguments::original_arguments()[2..] {
        [task, url] if task == "storage" => {
            let storage = ObjectStorage::open(&url.to_string_lossy(), |_| false);
            serve_storage_requests(&storage, io::stdin().lock(), io::stdout().lock())
                .map(|()| Exit::Done)
        }
        words => {
            let (answer, exit) = match run_restore(words) {
                Ok(answer) => (answer, Exit::Done),
                Err(error) => (json!({ "error": error.to_string() }), error.exit_code()),
            };
            writeln!(io::stdout(), "{answer}").map(|()| exit)
        }
    };
    ExitCode::from(ended.unwrap_or(Exit::Io).code())
}

fn run_restore(words: &[OsString]) -> Result<Value> {
    let (words, on_refusal) = match words {
        [others @ .., last] if words.len() == 7 && last == "skip" => {
            (others, RejectedKeyPolicy::Skip)
        }
        _ => (words, RejectedKeyPolicy::Fail),
    };
    let (source, history, directory, until, prefix) = match words {
        [task, source, history, directory, until, prefix] if task == "restore" => {
            (source, history.to_string_lossy(), directory, until.to_string_lossy(), prefix)
        }
        _ => return Err(Error::Server("use `aryavarth restore`".to_owned())),
    };
    let until = if until == "end" { RestorePoint::End } else { RestorePoint::parse(&until)? };
    let BackupHistory { id, archive, catalog } =
        open(source)?.select_history(Some(&*history).filter(|id| !id.is_empty()))?;
    let plan = RestorePlan::new(&catalog, until)?;
    let RestoreSummary { keys, skipped } =
        restore(&archive, &plan, directory.as_ref(), prefix.as_encoded_bytes(), on_refusal)?;
    let time = Timestamp(plan.end.time).to_string();
    Ok(json!({ "keys": keys, "skipped": skipped, "time": time, "history": id }))
}

fn open(source: &OsStr) -> Result<Archive> {
    Ok(match source.to_str().filter(|text| is_url(text)) {
        Some(url) => Archive::new(ObjectStorage::open(url, |_| false)?),
        None => Archive::new(LocalDirectoryStorage(source.into())),
    })
}
