//! Reads values and their expiry times from a server.
//!
//! ```text
//! keys ─▶ TYPE + STRLEN ─┬▶ strings ──────────────────▶ PEXPIRETIME + GET + PEXPIRETIME ──┬─▶ records
//!                        └▶ others ─▶ MEMORY USAGE ───▶ PEXPIRETIME + DUMP + PEXPIRETIME ─┘
//! ```
//!
//! Value sizes are fetched first, so that each pipelined request can be limited to what fits in
//! memory on both sides. The expiry is read both before and after the value, and the key is fetched
//! again if the two differ. Otherwise a concurrent write could pair an old value with a new expiry.
//! A transaction would also prevent that, but some users have read permission without being allowed
//! to run transactions.

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_resp::{Command, ErrorKind, Value, cmd};
use aryavarth_types::{rdb, types};

use super::link::{CommandAccess, ServerConnection};
use super::replies::{expect_bytes, failure_from_reply};
use super::scan::{ExpiryCommand, KeyExpiry, now, read_expiry};
use crate::failure::Result;
use crate::store::{IterationControl, Record};

/// Target limit for the total size of the values fetched in one pipeline, in bytes.
const FETCH_BYTES: u64 = 4 << 20;
/// Size assumed for a collection when the server does not report one, in bytes.
const ASSUMED_BYTES: u64 = 64 << 10;

/// The result of reading one key from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchedKey {
    Record(Record),
    /// The value has an unsupported type, such as `TSDB-TYPE`, or could not be dumped.
    Unreadable {
        key: Vec<u8>,
        kind: String,
    },
    /// The key no longer exists.
    Vanished(Vec<u8>),
}

/// A key whose value is about to be fetched, together with its type.
struct Wanted {
    key: Vec<u8>,
    kind: Kind,
}

enum Kind {
    String,
    /// Any non-string type, with the name that `TYPE` reported.
    Other(String),
}

impl Wanted {
    fn string(key: Vec<u8>) -> Wanted {
        Wanted { key, kind: Kind::String }
    }

    fn command(&self) -> Command {
        match self.kind {
            Kind::String => cmd("GET").arg(&self.key),
            Kind::Other(_) => cmd("DUMP").arg(&self.key),
        }
    }
}

/// Fetches the value of each key and passes it to `visit`. If `times` specifies a command, that
/// command is used to fetch the key's expiry as well.
pub fn visit_records(
    link: &mut ServerConnection,
    keys: Vec<Vec<u8>>,
    times: Option<ExpiryCommand>,
    visit: &mut dyn FnMut(FetchedKey) -> Result<IterationControl>,
) -> Result<IterationControl> {
    let (found, vanished) = survey(link, keys)?;
    for key in vanished {
        if visit(FetchedKey::Vanished(key))? == IterationControl::Stop {
            return Ok(IterationControl::Stop);
        }
    }
    let mut found = found.into_iter().peekable();
    while found.peek().is_some() {
        let mut group = Vec::new();
        let mut size = 0;
        while let Some((wanted, length)) = found.next_if(|_| size < FETCH_BYTES) {
            size = length.saturating_add(size);
            group.push(wanted);
        }
        if fetch(link, group, times, visit)? == IterationControl::Stop {
            return Ok(IterationControl::Stop);
        }
    }
    Ok(IterationControl::Continue)
}

/// The keys that exist, with the lengths of their values in bytes, and the keys that do not.
type Survey = (Vec<(Wanted, u64)>, Vec<Vec<u8>>);

/// Fetches the type and size of each key's value. Strings come first in the result.
fn survey(link: &mut ServerConnection, keys: Vec<Vec<u8>>) -> Result<Survey> {
    if keys.is_empty() {
        return Ok((Vec::new(), Vec::new()));
    }
    let mut packed = Vec::new();
    for key in &keys {
        cmd("TYPE").arg(key).encode_into(&mut packed);
        cmd("STRLEN").arg(key).encode_into(&mut packed);
    }
    link.send(&packed)
        .map_err(|broken| link.connection_lost_error(&broken, CommandAccess::Reads))?;
    let mut found = Vec::with_capacity(keys.len());
    let mut others = Vec::new();
    let mut vanished = Vec::new();
    for key in keys {
        let reply = link.read_successful_reply(CommandAccess::Reads)?;
        let kind = expect_bytes("TYPE", reply, link.name())?.unwrap_or_default();
        // `STRLEN` returns an error for non-string values, which can be ignored because the type is
        // already known.
        let length = number(&link.read_reply(CommandAccess::Reads)?);
        match &kind[..] {
            b"string" => found.push((Wanted::string(key), length.unwrap_or(0))),
            b"none" => vanished.push(key),
            other => {
                let kind = Kind::Other(String::from_utf8_lossy(other).into_owned());
                others.push(Wanted { key, kind });
            }
        }
    }
    found.extend(measure(link, others)?);
    Ok((found, vanished))
}

/// Estimates the size of each collection with `MEMORY USAGE`.
fn measure(link: &mut ServerConnection, others: Vec<Wanted>) -> Result<Vec<(Wanted, u64)>> {
    if others.is_empty() {
        return Ok(Vec::new());
    }
    let mut packed = Vec::new();
    for wanted in &others {
        cmd("MEMORY").arg("USAGE").arg(&wanted.key).encode_into(&mut packed);
    }
    link.send(&packed)
        .map_err(|broken| link.connection_lost_error(&broken, CommandAccess::Reads))?;
    let measure = |wanted: Wanted| -> Result<(Wanted, u64)> {
        // Tolerate an error reply, because some servers lack or forbid `MEMORY USAGE`.
        let length = number(&link.read_reply(CommandAccess::Reads)?);
        Ok((wanted, length.unwrap_or(ASSUMED_BYTES)))
    };
    others.into_iter().map(measure).collect()
}

fn number(reply: &Value) -> Option<u64> {
    match reply {
        Value::Integer(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn fetch(
    link: &mut ServerConnection,
    mut keys: Vec<Wanted>,
    times: Option<ExpiryCommand>,
    visit: &mut dyn FnMut(FetchedKey) -> Result<IterationControl>,
) -> Result<IterationControl> {
    while !keys.is_empty() {
        let mut packed = Vec::new();
        for wanted in &keys {
            let time = times.map(|times| times.command(&wanted.key));
            time.iter().for_each(|time| time.encode_into(&mut packed));
            wanted.command().encode_into(&mut packed);
            time.iter().for_each(|time| time.encode_into(&mut packed));
        }
        link.send(&packed)
            .map_err(|broken| link.connection_lost_error(&broken, CommandAccess::Reads))?;
        let asked = now();
        let mut changed = Vec::new();
        for wanted in keys {
            let before = read_expiry(link, times, asked)?;
            let value = link.read_reply(CommandAccess::Reads)?;
            let after = read_expiry(link, times, asked)?;
            if !before.is_close_to(after) {
                changed.push(wanted);
            } else if visit(item(wanted, value, after, link)?)? == IterationControl::Stop {
                return Ok(IterationControl::Stop);
            }
        }
        keys = changed;
    }
    Ok(IterationControl::Continue)
}

fn item(
    wanted: Wanted,
    reply: Value,
    lasting: KeyExpiry,
    link: &ServerConnection,
) -> Result<FetchedKey> {
    let Wanted { key, kind } = wanted;
    let expires_at = match lasting {
        KeyExpiry::Gone => return Ok(FetchedKey::Vanished(key)),
        KeyExpiry::Ever => None,
        KeyExpiry::Until(at) => Some(at),
    };
    let (value, kind) = match (reply, kind) {
        // The key was replaced by a value of another type after `TYPE` was called.
        (Value::Error(error), Kind::String) if error.kind() == ErrorKind::WrongType => {
            return Ok(FetchedKey::Vanished(key));
        }
        // Some servers lack or forbid `DUMP`.
        (Value::Error(error), Kind::Other(kind))
            if matches!(error.kind(), ErrorKind::Generic | ErrorKind::NoPermission) =>
        {
            return Ok(FetchedKey::Unreadable { key, kind });
        }
        (Value::Error(error), _) => return Err(failure_from_reply(&error, link.endpoint())),
        (value, kind) => (expect_bytes("GET or DUMP", value, link.name())?, kind),
    };
    let Some(value) = value else { return Ok(FetchedKey::Vanished(key)) };
    Ok(match kind {
        Kind::String => FetchedKey::Record(Record::string(key, value, expires_at)),
        Kind::Other(kind) => match restore(&value).and_then(|object| types::pack(object).ok()) {
            Some((tag, value)) => {
                FetchedKey::Record(Record { key, value, tag, version: None, expires_at })
            }
            None => FetchedKey::Unreadable { key, kind },
        },
    })
}

/// Decodes a `DUMP` payload. Returns `None` if it cannot be decoded, for example because its type
/// is unknown.
fn restore(payload: &[u8]) -> Option<rdb::Object> {
    // Use a generous limit, because compressed strings expand. The final length is checked later.
    rdb::decode_any_version(payload, 2 * MAX_VALUE_LENGTH).ok()
}
