//! `verify`: checks all data in a store or backup without modifying it. The files are read without
//! opening the store, so that even a store too corrupt to open can be checked.

mod collections;

use aryavarth::{Error, verify_directory};
use indicatif::HumanBytes;
use serde_json::{Map, Value, json};

use self::collections::InconsistentCollection;
use super::{Context, backup};
use crate::arguments::ListBackupsArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result, describe_corruption};
use crate::logical_backup;
use crate::output::{Output, OutputStyle, pluralize};
use crate::progress::{Progress, Unit};

struct Checked {
    records: u64,
    segments: u64,
    bytes: u64,
    corruption: Vec<Error>,
    inconsistent: Vec<InconsistentCollection>,
}

/// Runs `verify`. If corruption is found, prints every affected location and then fails with
/// [`Exit::Corrupt`].
pub fn run(context: &Context, output: &mut Output) -> Result<()> {
    let directory = context.directory()?;
    if logical_backup::is_backup_directory(directory) {
        return backup::list(
            &ListBackupsArgs { source: directory.to_owned(), list_only: false },
            output,
        );
    }
    let mut progress = Progress::new("verifying", Unit::Bytes);
    let report = verify_directory(directory, &context.read_options(), |step| {
        progress.update(step.done, Some(step.total));
    })?;
    drop(progress);
    let (inconsistent, advice) = match report.corruption.is_empty() {
        true => (
            collections::find_inconsistent_collections(context, directory)?,
            collections::ADVICE.to_owned(),
        ),
        false => (Vec::new(), advice(&report.corruption, context)),
    };
    let segments = report.segments;
    let records = report.records;
    let bytes = report.bytes;
    let corruption = report.corruption;
    show_result(&Checked { records, segments, bytes, corruption, inconsistent }, &advice, output)
}

fn show_result(checked: &Checked, advice: &str, output: &mut Output) -> Result<()> {
    let Checked { records, segments, bytes, corruption, inconsistent } = checked;
    let places = (corruption.len() + inconsistent.len()) as u64;
    match output.style() {
        OutputStyle::Json => {
            let mut json = Map::new();
            json.insert("records".to_owned(), json!(records));
            json.insert("segments".to_owned(), json!(segments));
            json.insert("bytes".to_owned(), json!(bytes));
            let all = corruption
                .iter()
                .map(corruption_to_json)
                .chain(inconsistent.iter().map(InconsistentCollection::to_json));
            json.insert("damage".to_owned(), all.collect());
            output.write_json(&json)?;
        }
        OutputStyle::Text => {
            for line in corruption
                .iter()
                .map(describe_corruption)
                .chain(inconsistent.iter().map(InconsistentCollection::to_text_line))
            {
                output.write_line(&line)?;
            }
            output.write_line(&format!(
                "checked {} in {}, {}: {}",
                pluralize(*records, "record"),
                pluralize(*segments, "segment"),
                HumanBytes(*bytes),
                if places == 0 { "all intact" } else { "corrupt" },
            ))?;
        }
    }
    match places {
        0 => Ok(()),
        places => {
            let failure = Failure::new(
                Exit::Corrupt,
                format!("found {}", pluralize(places, "corrupt place")),
            );
            Err(failure.with_hint_if_exit_code(Exit::Corrupt, advice))
        }
    }
}

fn advice(corruption: &[Error], context: &Context) -> String {
    if corruption.iter().all(|error| matches!(error, Error::Kvs1 { .. })) {
        return "the store is in the format of KVS1, one JSON object per line: repair or remove these lines \
                with an editor"
            .to_owned();
    }
    let export = context.command_line().append_unquoted("export saved.jsonl --skip-damaged");
    format!("restore these files from a backup, or save all other records with {export}")
}

fn corruption_to_json(error: &Error) -> Value {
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
