//! `log`: prints the log as JSON, one object per record, in the format of KVS1.
//!
//! A large collection of a server has a record for its root and one for each element. For the root,
//! `log` prints the elements that the collection has now. It prints the records of elements only with
//! `--physical` or `--keyspace elements`, and likewise those of the keyspace `changes`.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::ops::ControlFlow;

use aryavarth::{
    BatchPlace, EntryId, KeyspaceNumber, KvStore, LogOperation, LogRecord, StoreAccess, read_log,
};
use aryavarth_topology::{CHANGES, ELEMENTS};
use aryavarth_types::types::{self, ValueType, is_module, is_root};
use serde::Serialize;

use super::Context;
use crate::arguments::Log;
use crate::exit::Exit;
use crate::failure::Result;
use crate::formats::JsonRecord;
use crate::output::Output;
use crate::store::{Detail, LargeCollections, Record};

/// A line of the output.
#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    record: Shown<'a>,
    /// Omitted for the default keyspace, and if the user named one.
    #[serde(skip_serializing_if = "Option::is_none")]
    keyspace: Option<Cow<'a, str>>,
    #[serde(flatten)]
    physical: Option<Physical>,
}

/// The operation of a record.
#[derive(Serialize)]
#[serde(untagged)]
enum Shown<'a> {
    Key(JsonRecord<'a>),
    Replicated(JsonReplicated),
}

/// A record that belongs to no key. Most are of a replicated log.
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

/// The position of a record and its bytes.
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

/// The value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Known,
    /// A large collection that no longer exists, or is too long to print.
    Unknown,
}

/// Runs the command. At a corrupt record it fails after it has printed all records before it.
pub fn run(arguments: &Log, context: &Context, output: &mut Output) -> Result<()> {
    let view = if arguments.physical { View::Physical } else { View::Logical };
    let mut left = arguments.limit.unwrap_or(usize::MAX);
    let mut printed = Ok(());
    let mut large = None;
    if left == 0 {
        return Ok(());
    }
    read_log(context.directory()?, &context.reading(), |mut record| {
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
        printed = output.json(&Line { keyspace, ..line(&record, view, content) });
        left -= 1;
        if printed.is_err() || left == 0 {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    printed
}

/// Replaces the root of a large collection by its elements. `large` is opened for the first root.
fn resolve(
    record: &mut LogRecord,
    context: &Context,
    large: &mut Option<LargeCollections>,
) -> Result<Content> {
    let (LogOperation::Set { key, value }, true) = (&mut record.operation, is_root(record.tag))
    else {
        return Ok(Content::Known);
    };
    if large.is_none() {
        let directory = context.directory()?;
        let options = context.reading();
        let store = KvStore::open_with(directory, options.clone().access(StoreAccess::ReadOnly))
            .or_else(|_| KvStore::salvage(directory, options))?;
        *large = Some(LargeCollections::of(&store)?);
    }
    let Some(large) = large else { return Ok(Content::Known) };
    let tag = record.tag;
    let value_type = ValueType::of(record.tag, value);
    let expires_at = types::key_deadline(tag, value, record.expires_at);
    record.expires_at = expires_at;
    let root =
        Record { key: key.clone(), value: std::mem::take(value), tag, version: None, expires_at };
    (record.tag, *value) = value_type.map_or((tag, Vec::new()), |it| (it.tag(), it.prefix()));
    // Each change of a module type writes its root. All of them would show the newest body.
    if is_module(tag) {
        return Ok(Content::Unknown);
    }
    // All corruption is reported at the end of the log.
    match large.resolve(root, Detail::Value, &mut |_| Ok(())) {
        Ok(Some(whole)) => {
            record.tag = whole.tag;
            (*value, record.expires_at) = types::record(whole.tag, whole.value, expires_at);
            return Ok(Content::Known);
        }
        Err(failure) if !failure.is(Exit::Input) => return Err(failure),
        Ok(None) | Err(_) => {}
    }
    Ok(Content::Unknown)
}

fn line(record: &LogRecord, view: View, content: Content) -> Line<'_> {
    let shown = match &record.operation {
        LogOperation::Set { key, value } if content == Content::Unknown => {
            Shown::Key(JsonRecord::set_without_value(key, (record.tag, value), record.expires_at))
        }
        LogOperation::Set { key, value } => {
            let deadline = types::key_deadline(record.tag, value, record.expires_at);
            Shown::Key(JsonRecord::set(key, (record.tag, value), deadline))
        }
        LogOperation::Remove { key } => Shown::Key(JsonRecord::remove(key)),
        LogOperation::Deadline { key, .. } => {
            Shown::Key(JsonRecord::deadline(key, record.tag, record.expires_at))
        }
        operation => Shown::Replicated(JsonReplicated::of(operation)),
    };
    let physical = (view == View::Physical).then(|| Physical {
        segment: record.position.segment.0,
        offset: record.position.offset,
        length: record.length,
        sequence: record.sequence.0,
        batch: match record.batch {
            BatchPlace::Single => "single",
            BatchPlace::Continues => "continues",
            BatchPlace::Last => "last",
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
