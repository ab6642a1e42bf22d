//! `log`: prints the log in the KVS1 format, with one JSON object per record.
//!
//! A server stores a large collection as a root record plus separate records for its elements. For
//! a root record, `log` prints the collection's current contents. The element records themselves
//! are shown only with `--physical` or `--keyspace elements`. The `changes` keyspace is likewise
//! hidden by default.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::ops::ControlFlow;

use aryavarth::{
    EntryId, KeyspaceNumber, KvStore, LogOperation, LogRecord, PositionInBatch, StoreAccess,
    read_log,
};
use aryavarth_topology::{CHANGES, ELEMENTS};
use aryavarth_types::types::{self, ValueType, is_module, is_root};
use serde::Serialize;

use super::Context;
use crate::arguments::LogArgs;
use crate::exit::Exit;
use crate::failure::Result;
use crate::formats::JsonRecord;
use crate::output::Output;
use crate::store::{LargeCollectionReader, Record, RecordDetail};

/// One log record, as printed in the JSON output.
#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    record: Shown<'a>,
    /// The record's keyspace. Omitted for the default keyspace, or if the user selected one with
    /// `--keyspace`.
    #[serde(skip_serializing_if = "Option::is_none")]
    keyspace: Option<Cow<'a, str>>,
    #[serde(flatten)]
    physical: Option<Physical>,
}

/// The JSON representation of a log record's operation.
#[derive(Serialize)]
#[serde(untagged)]
enum Shown<'a> {
    Key(JsonRecord<'a>),
    Replicated(JsonReplicated),
}

/// A log record that is not associated with a key. Most such records hold Raft metadata.
#[derive(Serialize)]
struct JsonReplicated {
    cmd: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    committed: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    purged: Option<u64>,
}

impl JsonReplicated {
    fn of(operation: &LogOperation) -> JsonReplicated {
        let (cmd, shard, id, committed, purged) = match operation {
            LogOperation::Entry { shard, id, committed, config } => {
                let cmd = if config.is_some() { "Config" } else { "Entry" };
                (cmd, Some(*shard), Some(*id), *committed, None)
            }
            LogOperation::State { shard, is_here, purged, committed, .. } => {
                let cmd = if *is_here { "State" } else { "Gone" };
                let index = |id: &Option<EntryId>| id.map(|id| id.index);
                (cmd, Some(*shard), None, index(committed), index(purged))
            }
            LogOperation::Dictionary => ("Dictionary", None, None, None, None),
            _ => ("Unclear", None, None, None, None),
        };
        JsonReplicated {
            cmd,
            shard: shard.map(|shard| shard.0),
            term: id.map(|id| id.term.0),
            index: id.map(|id| id.index.0),
            committed: committed.map(|index| index.0),
            purged: purged.map(|index| index.0),
        }
    }
}

/// A record's location in the log and its raw bytes, as printed with `--physical`.
#[derive(Serialize)]
struct Physical {
    segment: u64,
    offset: u64,
    length: u64,
    sequence: u64,
    batch: &'static str,
    hex: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum View {
    Logical,
    Physical,
}

/// Whether a record's value is available for printing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Known,
    /// The value is a large collection that no longer exists or is too large to print.
    Unknown,
}

/// Runs `log`. If a record is corrupt, prints all earlier records and then fails.
pub fn run(arguments: &LogArgs, context: &Context, output: &mut Output) -> Result<()> {
    let view = if arguments.physical { View::Physical } else { View::Logical };
    let mut left = arguments.limit.unwrap_or(usize::MAX);
    let mut printed = Ok(());
    let mut large = None;
    if left == 0 {
        return Ok(());
    }
    read_log(context.directory()?, &context.read_options(), |mut record| {
        let is_wanted = match context.keyspace() {
            Some(wanted) => record.keyspace_name.as_deref() == Some(wanted),
            None => {
                view == View::Physical
                    || ![ELEMENTS.number, CHANGES.number].contains(&record.keyspace)
            }
        };
        if !is_wanted {
            return ControlFlow::Continue(());
        }
        let content = match resolve(&mut record, context, &mut large) {
            Ok(content) => content,
            Err(failure) => {
                printed = Err(failure);
                return ControlFlow::Break(());
            }
        };
        let keyspace = match record.keyspace_name.as_deref() {
            _ if context.keyspace().is_some() || record.keyspace == KeyspaceNumber::DEFAULT => None,
            Some(name) => Some(Cow::Borrowed(name)),
            None => Some(Cow::Owned(format!("dropped {}", record.keyspace))),
        };
        printed = output.write_json(&Line { keyspace, ..line(&record, view, content) });
        left -= 1;
        if printed.is_err() || left == 0 {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    printed
}

/// If `record` refers to a large collection that is stored as separate elements, replaces its value
/// with those elements. `large` is initialized on first use.
fn resolve(
    record: &mut LogRecord,
    context: &Context,
    large: &mut Option<LargeCollectionReader>,
) -> Result<Content> {
    let (LogOperation::Set { key, value }, true) = (&mut record.operation, is_root(record.tag))
    else {
        return Ok(Content::Known);
    };
    if large.is_none() {
        let directory = context.directory()?;
        let options = context.read_options();
        let store = KvStore::open_with(directory, options.clone().access(StoreAccess::ReadOnly))
            .or_else(|_| KvStore::salvage(directory, options))?;
        *large = Some(LargeCollectionReader::open(&store)?);
    }
    let Some(large) = large else { return Ok(Content::Known) };
    let tag = record.tag;
    let value_type = ValueType::from_record(record.tag, value);
    let expires_at = types::key_deadline(tag, value, record.expires_at);
    record.expires_at = expires_at;
    let root =
        Record { key: key.clone(), value: std::mem::take(value), tag, version: None, expires_at };
    (record.tag, *value) =
        value_type.map_or((tag, Vec::new()), |it| (it.tag(), it.identifying_prefix()));
    // Omit the value of a module type. Each update logs a new record that points to the same
    // separately stored data, so all of those records would misleadingly show the latest value.
    if is_module(tag) {
        return Ok(Content::Unknown);
    }
    // Ignore corrupt elements here, because all corruption is reported at the end of the log.
    match large.load_value(root, RecordDetail::Value, &mut |_| Ok(())) {
        Ok(Some(whole)) => {
            record.tag = whole.tag;
            (*value, record.expires_at) = types::encode_record(whole.tag, whole.value, expires_at);
            return Ok(Content::Known);
        }
        Err(failure) if !failure.has_exit_code(Exit::Input) => return Err(failure),
        Ok(None) | Err(_) => {}
    }
    Ok(Content::Unknown)
}

fn line(record: &LogRecord, view: View, content: Content) -> Line<'_> {
    let shown = match &record.operation {
        LogOperation::Set { key, value } if content == Content::Unknown => Shown::Key(
            JsonRecord::new_set_record_without_value(key, (record.tag, value), record.expires_at),
        ),
        LogOperation::Set { key, value } => {
            let deadline = types::key_deadline(record.tag, value, record.expires_at);
            Shown::Key(JsonRecord::for_set(key, (record.tag, value), deadline))
        }
        LogOperation::Remove { key } => Shown::Key(JsonRecord::new_remove_record(key)),
        LogOperation::Deadline { key, .. } => {
            Shown::Key(JsonRecord::new_deadline_record(key, record.tag, record.expires_at))
        }
        operation => Shown::Replicated(JsonReplicated::of(operation)),
    };
    let physical = (view == View::Physical).then(|| Physical {
        segment: record.position.segment.0,
        offset: record.position.offset,
        length: record.length,
        sequence: record.sequence.0,
        batch: match record.batch {
            PositionInBatch::Single => "single",
            PositionInBatch::Continues => "continues",
            PositionInBatch::Last => "last",
        },
        hex: hex(&record.raw),
    });
    Line { record: shown, keyspace: None, physical }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut hex, byte| {
        write!(hex, "{byte:02x}").expect("a String takes all text");
        hex
    })
}
