//! `verify`: checks all data of a store or of a cluster's backup. The store is not opened, so that
//! nothing changes, and so that a corrupt store can be checked.

use std::path::Path;

use aryavarth::{Error, verify_directory};
use indicatif::HumanBytes;
use serde_json::{Map, Value, json};

use super::Context;
use crate::backup_set::{self, Set};
use crate::exit::Exit;
use crate::failure::{Failure, Result, finding};
use crate::output::{Output, Style, counted};
use crate::progress::{Progress, Unit};

struct Checked {
    records: u64,
    /// The name of the store's parts, and their number.
    parts: (&'static str, u64),
    bytes: u64,
    damage: Vec<Error>,
}

/// Runs the command. Fails with [`Exit::Damage`] after it has printed all corrupt places.
pub fn run(context: &Context, output: &mut Output) -> Result<()> {
    let directory = context.directory()?;
    if backup_set::is_there(directory) {
        return run_on_backup(directory, output);
    }
    let mut progress = Progress::new("verifying", Unit::Bytes);
    let report = verify_directory(directory, &context.reading(), |step| {
        progress.update(step.done, Some(step.total));
    })?;
    drop(progress);
    let advice = advice(&report.corruption, context);
    let parts = ("segment", report.segments);
    let (records, bytes, damage) = (report.records, report.bytes, report.corruption);
    show_result(&Checked { records, parts, bytes, damage }, &advice, output)
}

fn run_on_backup(directory: &Path, output: &mut Output) -> Result<()> {
    let set = Set::open(directory)?;
    let damage = damage_in(&set)?;
    let (records, bytes) = (set.manifest.records(), set.manifest.bytes());
    let parts = ("shard", set.manifest.shards.len() as u64);
    show_result(&Checked { records, parts, bytes, damage }, USE_ANOTHER, output)
}

const USE_ANOTHER: &str = "a corrupt backup cannot be restored: use another one";

fn damage_in(set: &Set) -> Result<Vec<Error>> {
    let mut progress = Progress::new("verifying", Unit::Bytes);
    set.verify(|bytes| progress.update(bytes, Some(set.manifest.bytes())))
}

/// Checks a cluster's backup before a restore. Fails with [`Exit::Damage`] at the first corrupt
/// place.
pub fn check(set: &Set) -> Result<()> {
    match &damage_in(set)?[..] {
        [] => Ok(()),
        [first, ..] => {
            let text = format!("{}; nothing was restored", finding(first));
            Err(Failure::new(Exit::Damage, text).hinted(Exit::Damage, USE_ANOTHER))
        }
    }
}

fn show_result(checked: &Checked, advice: &str, output: &mut Output) -> Result<()> {
    let Checked { records, parts: (part, parts), bytes, damage } = checked;
    match output.style() {
        Style::Json => {
            let mut json = Map::new();
            json.insert("records".to_owned(), json!(records));
            json.insert(format!("{part}s"), json!(parts));
            json.insert("bytes".to_owned(), json!(bytes));
            json.insert("damage".to_owned(), damage.iter().map(place).collect());
            output.json(&json)?;
        }
        Style::Text => {
            for error in damage {
                output.line(&finding(error))?;
            }
            output.line(&format!(
                "checked {} in {}, {}: {}",
                counted(*records, "record"),
                counted(*parts, part),
                HumanBytes(*bytes),
                if damage.is_empty() { "all intact" } else { "corrupt" },
            ))?;
        }
    }
    match damage.len() as u64 {
        0 => Ok(()),
        places => {
            let failure =
                Failure::new(Exit::Damage, format!("found {}", counted(places, "corrupt place")));
            Err(failure.hinted(Exit::Damage, advice))
        }
    }
}

fn advice(damage: &[Error], context: &Context) -> String {
    if damage.iter().all(|error| matches!(error, Error::Kvs1 { .. })) {
        return "the store is in the format of KVS1, one JSON object per line: repair or remove these lines \
                with an editor"
            .to_owned();
    }
    let export = context.command_line().words("export saved.jsonl --skip-damaged");
    format!("restore these files from a backup, or save all other records with {export}")
}

fn place(error: &Error) -> Value {
    match error {
        Error::Corrupt { path, offset, detail } => {
            json!({ "path": path.to_string_lossy(), "offset": offset, "detail": detail })
        }
        Error::Kvs1 { path, line, detail } => {
            json!({ "path": path.to_string_lossy(), "line": line, "detail": detail })
        }
        other => json!({ "detail": other.to_string() }),
    }
}
