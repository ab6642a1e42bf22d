//! Reads all of a server's data through ordinary client commands, in a normalized form that can be
//! compared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use aryavarth_resp::Value;

use crate::client::{Client, CommandArgs, args_with_key, format_reply, split_args};
use crate::failure::{Failure, Result, fail_with, retry, sleep_millis};
use crate::site::Endpoint;
use crate::{filters, indexes};

/// After a server is killed, its expiry clock restarts up to this far ahead, so that expired keys
/// cannot reappear.
pub const MAX_CLOCK_JUMP_AFTER_KILL: Duration = Duration::from_secs(2);

/// If a deadline is less than this many milliseconds away, the comparison waits for it to pass.
const IMMINENT_EXPIRY_MILLIS: i64 = 3000;
const DATABASES: std::ops::Range<u8> = 0..16;

/// A database number and a key in that database.
pub type DatabaseKey = (u8, Vec<u8>);

#[derive(Clone, Default)]
pub struct DatasetContents {
    pub keys: BTreeMap<DatabaseKey, KeyContents>,
    pub libraries: Vec<String>,
}

#[derive(Clone)]
pub struct KeyContents {
    pub kind: String,
    elements: Vec<String>,
    /// The expiry deadlines of the key (under `None`) and of its hash fields, in Unix milliseconds.
    pub deadlines: BTreeMap<Option<Vec<u8>>, i64>,
}

impl KeyContents {
    /// Returns whether this is a stream that has had entries removed and still tracks messages from
    /// idempotent producers.
    pub fn is_trimmed_idempotent_stream(&self) -> bool {
        let number = |name| self.elements.iter().find_map(|it| it.strip_prefix(name));
        self.kind == "stream"
            && number("length ") != number("entries-added ")
            && number("iids-tracked ") != Some("0")
    }
}

/// How much expiry deadlines may differ, given that the two servers run a command such as `EXPIRE`
/// at slightly different times.
#[derive(Default)]
pub struct ExpiryTolerance {
    /// Deadlines that matched exactly in an earlier comparison and must continue to do so.
    pub exact: BTreeSet<i64>,
    pub others: Duration,
}

impl DatasetContents {
    /// Reads all keys that the server lists, as well as every key in `expected`.
    pub fn read(endpoint: &Endpoint, expected: &DatasetContents) -> Result<DatasetContents> {
        retry("readable data", || {
            let contents = DatasetContents::read_once(endpoint, expected)?;
            let wait = contents.expiry_times().min().map_or(i64::MAX, |first| first - now());
            if wait < IMMINENT_EXPIRY_MILLIS {
                sleep_millis(wait.max(0) as u64);
                return Err(Failure::Disturbed("a key or a field outlives its deadline".into()));
            }
            Ok(contents)
        })
    }

    fn read_once(endpoint: &Endpoint, expected: &DatasetContents) -> Result<DatasetContents> {
        let mut names: BTreeSet<DatabaseKey> = expected.keys.keys().cloned().collect();
        let mut client = endpoint.connect()?;
        let list = |database| [split_args(&format!("SELECT {database}")), split_args("KEYS *")];
        let commands = endpoint.apply_command_renames(DATABASES.flat_map(list).collect());
        let replies = client.pipeline_checked(&commands)?;
        for (database, replies) in DATABASES.zip(replies.chunks(2)) {
            let keys = replies[1].elements().iter().filter_map(Value::bytes);
            let keys = keys
                .filter(|key| !filters::is_unmodeled_key(key) && !indexes::is_unmodeled_key(key));
            names.extend(keys.map(|key| (database, key.to_vec())));
        }
        let mut contents = DatasetContents::default();
        for database in names.iter().map(|name| name.0).collect::<BTreeSet<u8>>() {
            client.call(&format!("SELECT {database}"))?;
            let keys: Vec<&[u8]> =
                names.iter().filter(|name| name.0 == database).map(|name| &name.1[..]).collect();
            let entries = read_keys(&mut client, &keys)?.into_iter();
            contents.keys.extend(entries.map(|(key, entry)| ((database, key), entry)));
        }
        let libraries = client.call("FUNCTION LIST WITHCODE")?;
        let describe = |it: &Value| {
            format_reply(it.field("library_name")) + " " + &format_reply(it.field("library_code"))
        };
        contents.libraries = libraries.elements().iter().map(describe).collect();
        contents.libraries.retain(|library| !indexes::is_index_definition_library(library));
        contents.libraries.sort();
        Ok(contents)
    }

    pub fn expiry_times(&self) -> impl Iterator<Item = i64> {
        self.keys.values().flat_map(|entry| entry.deadlines.values().copied())
    }

    /// Fails unless `found` equals the model's contents, `self`. `name` identifies `found` in the
    /// error message.
    pub fn ensure_equal(
        &self,
        name: &str,
        found: &DatasetContents,
        tolerance: &ExpiryTolerance,
    ) -> Result {
        let differences = self.differences(found, tolerance);
        if differences.is_empty() {
            return Ok(());
        }
        let count = differences.len();
        let first = differences[..differences.len().min(4)].join("\n");
        fail_with(format!(
            "{name} differs from the model ({count} of {} keys)\n{first}",
            self.keys.len()
        ))
    }

    /// Returns one line for each difference between the model's contents, `self`, and `found`.
    fn differences(&self, found: &DatasetContents, tolerance: &ExpiryTolerance) -> Vec<String> {
        let names: BTreeSet<&DatabaseKey> = self.keys.keys().chain(found.keys.keys()).collect();
        let mut lines = Vec::new();
        for name in names {
            let difference = match (self.keys.get(name), found.keys.get(name)) {
                (Some(wanted), Some(found)) => wanted.difference(found, tolerance),
                (Some(wanted), None) => Some(format!("the {} is missing", wanted.kind)),
                (None, _) => Some("the model lacks this key".into()),
            };
            let database = name.0;
            let key = name.1.escape_ascii();
            lines.extend(difference.map(|it| format!("database {database}, key {key}: {it}")));
        }
        if self.libraries != found.libraries {
            lines.push(format!(
                "functions: wanted {:?}, found {:?}",
                self.libraries, found.libraries
            ));
        }
        lines
    }
}

impl KeyContents {
    fn difference(&self, found: &KeyContents, tolerance: &ExpiryTolerance) -> Option<String> {
        if self.kind != found.kind {
            return Some(format!("wanted a {}, found a {}", self.kind, found.kind));
        }
        let ours = &found.elements;
        let theirs = &self.elements;
        let count = ours.len().max(theirs.len());
        if let Some(at) = (0..count).find(|&at| ours.get(at) != theirs.get(at)) {
            return Some(format!(
                "element {at}: wanted {:?} of {}, found {:?} of {}",
                theirs.get(at).map_or("nothing", |it| it),
                theirs.len(),
                ours.get(at).map_or("nothing", |it| it),
                ours.len()
            ));
        }
        self.deadlines.keys().chain(found.deadlines.keys()).find_map(|field| {
            let wanted = self.deadlines.get(field);
            let found = found.deadlines.get(field);
            let is_near = wanted.zip(found).is_some_and(|(wanted, found)| {
                !tolerance.exact.contains(wanted)
                    && u128::from(wanted.abs_diff(*found)) <= tolerance.others.as_millis()
            });
            let owner = field
                .as_ref()
                .map_or("the key".into(), |it| format!("field {}", it.escape_ascii()));
            (wanted != found && !is_near)
                .then(|| format!("deadline of {owner}: wanted {wanted:?}, found {found:?}"))
        })
    }
}

pub fn now() -> i64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

fn read_keys(client: &mut Client, keys: &[&[u8]]) -> Result<Vec<(Vec<u8>, KeyContents)>> {
    // Read the deadline first, so that a key that expires between the commands causes a retry.
    let headers =
        keys.iter().flat_map(|key| ["PEXPIRETIME ?", "TYPE ?"].map(|it| args_with_key(it, key)));
    let headers = client.pipeline_checked(&headers.collect::<Vec<CommandArgs>>())?;
    let mut entries = Vec::new();
    let mut reads = Vec::new();
    for (key, header) in keys.iter().zip(headers.chunks(2)) {
        let kind = format_reply(&header[1]);
        let read = match kind.as_str() {
            "none" => continue,
            // Compare HyperLogLogs by count, because servers encode them differently. Passing the
            // key twice keeps `PFCOUNT` from caching the count in the value.
            "string" if key.windows(7).any(|it| it == b"counter") => "PFCOUNT ? ?",
            "string" => "GET ?",
            "list" => "LRANGE ? 0 -1",
            "set" => "SMEMBERS ?",
            "hash" => "HGETALL ?",
            "zset" => "ZRANGE ? 0 -1 WITHSCORES",
            "stream" => "XINFO STREAM ? FULL COUNT 0",
            "ReJSON-RL" => "JSON.GET ?",
            _ => "DUMP ?",
        };
        reads.push(args_with_key(read, key));
        let deadlines = deadline(&header[0]).map(|at| (None, at)).into_iter().collect();
        entries.push((key.to_vec(), KeyContents { kind, elements: Vec::new(), deadlines }));
    }
    for ((key, entry), value) in entries.iter_mut().zip(client.pipeline(&reads)?) {
        entry.elements = elements(&entry.kind, &value);
        let count = match entry.kind.as_str() {
            "list" => "LLEN ?",
            "set" => "SCARD ?",
            "hash" => "HLEN ?",
            "zset" => "ZCARD ?",
            _ => continue,
        };
        // Do not compare the number of elements for keys with short-lived fields, because Redis
        // counts expired fields until it removes them.
        if !key.windows(4).any(|it| it == b"soon") {
            let count = client.pipeline_checked(&[args_with_key(count, key)])?;
            entry.elements.push(format!("length {}", format_reply(&count[0])));
        }
        if entry.kind == "hash" {
            read_field_deadlines(client, key, &value, entry)?;
        }
    }
    Ok(entries)
}

fn read_field_deadlines(
    client: &mut Client,
    key: &[u8],
    hash: &Value,
    entry: &mut KeyContents,
) -> Result {
    let fields: CommandArgs =
        hash.elements().iter().step_by(2).filter_map(|it| Some(it.bytes()?.to_vec())).collect();
    let mut command = args_with_key(&format!("HPEXPIRETIME ? FIELDS {}", fields.len()), key);
    command.extend(fields.iter().cloned());
    // Redis 7.0 lacks `HPEXPIRETIME`. Its error reply has no elements, so no deadlines are
    // recorded.
    let reply = client.pipeline(&[command])?.remove(0);
    if fields.is_empty() || reply.elements().contains(&Value::Integer(-2)) {
        return Err(Failure::Disturbed("a field is listed, but does not exist".into()));
    }
    for (field, reply) in fields.into_iter().zip(reply.elements()) {
        entry.deadlines.extend(deadline(reply).map(|at| (Some(field), at)));
    }
    Ok(())
}

fn deadline(reply: &Value) -> Option<i64> {
    if let Value::Integer(at @ 0..) = reply { Some(*at) } else { None }
}

fn elements(kind: &str, value: &Value) -> Vec<String> {
    let all = value.elements();
    let sorted = |mut lines: Vec<String>| {
        lines.sort();
        lines
    };
    match kind {
        "list" => all.iter().map(format_reply).collect(),
        "set" => sorted(all.iter().map(format_reply).collect()),
        "hash" => sorted(
            all.chunks(2).map(|it| format_reply(&it[0]) + "=" + &format_reply(&it[1])).collect(),
        ),
        // Normalize scores, because Redis versions print the same score with different numbers of
        // digits.
        "zset" => {
            let score = |it: &Value| format_reply(it).parse::<f64>().unwrap_or(f64::NAN) + 0.0;
            all.chunks(2).map(|it| format!("{}={}", format_reply(&it[0]), score(&it[1]))).collect()
        }
        "stream" => stream_elements(value),
        "string" => vec![format_reply(value)],
        // Sort object members, because Redis reorders them when one is removed.
        "ReJSON-RL" => match value.bytes().map(serde_json::from_slice::<serde_json::Value>) {
            Some(Ok(mut document)) => {
                document.sort_all_objects();
                vec![document.to_string()]
            }
            _ => vec![format_reply(value)],
        },
        // Compare other types by their `DUMP` payload, without the trailing version and checksum.
        _ => match value.bytes().and_then(<[u8]>::split_last_chunk::<10>) {
            Some((payload, _)) => vec![format_reply(&Value::Bulk(payload.to_vec()))],
            None => vec![format_reply(value)],
        },
    }
}

/// Describes a stream for comparison, omitting the state that Redis does not replicate either:
/// timestamps, `entries-read`, and consumers that have read nothing.
///
/// The consumer named `idle` is included even if it has read nothing, because the tests always
/// create it explicitly, with `XGROUP CREATECONSUMER`.
fn stream_elements(stream: &Value) -> Vec<String> {
    let mut lines: Vec<String> =
        stream.field("entries").elements().iter().map(format_reply).collect();
    for name in ["length", "last-generated-id", "max-deleted-entry-id", "entries-added"] {
        lines.push(format!("{name} {}", format_reply(stream.field(name))));
    }
    // Use the default value if a field is missing. For a stream without idempotent producers, only
    // Redis reports these fields.
    for (name, unused) in [("idmp-duration", 100), ("idmp-maxsize", 100), ("iids-tracked", 0)] {
        let number = if let Value::Integer(number) = stream.field(name) { *number } else { unused };
        lines.push(format!("{name} {number}"));
    }
    for group in stream.field("groups").elements() {
        let name = format_reply(group.field("name"));
        let last = format_reply(group.field("last-delivered-id"));
        lines.push(format!("group {name} at {last}"));
        for pending in group.field("pending").elements() {
            if let [id, consumer, _, count] = pending.elements() {
                lines.push(format!(
                    "pending {} {} {} times",
                    format_reply(id),
                    format_reply(consumer),
                    format_reply(count)
                ));
            }
        }
        let consumers = group.field("consumers").elements().iter();
        lines.extend(
            consumers.map(|it| format_reply(it.field("name"))).filter(|name| name == "idle"),
        );
    }
    lines
}
