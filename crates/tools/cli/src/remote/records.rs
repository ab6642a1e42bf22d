//! Reads the values of keys with their times of expiry.
//!
//! ```text
//! keys ─▶ TYPE + STRLEN ─┬▶ strings ──────────────────▶ PEXPIRETIME + GET + PEXPIRETIME ──┬─▶ records
//!                        └▶ others ─▶ MEMORY USAGE ───▶ PEXPIRETIME + DUMP + PEXPIRETIME ─┘
//! ```
//!
//! The lengths are read first, so that the values of a request fit into memory on both sides. The
//! expiry is read before and after the value: if a write happens in between, an old value could
//! otherwise be combined with a new expiry. A transaction would have the same effect, but some
//! users may read and not run transactions.

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_resp::{Command, ErrorKind, Value, cmd};
use aryavarth_types::{rdb, types};

use super::link::{Effect, Link};
use super::replies::{bytes, refusal};
use super::scan::{Lasting, Times, lasting, now};
use crate::failure::Result;
use crate::store::{Flow, Record};

/// Maximum length of the values in a request, in bytes.
const FETCH_BYTES: u64 = 4 << 20;
/// The assumed length of a collection if the server does not report it, in bytes.
const ASSUMED_BYTES: u64 = 64 << 10;

/// The value of a key on the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    Record(Record),
    /// A value of a type that only the server knows, such as `TSDB-TYPE`, or one that cannot be
    /// dumped.
    Unreadable {
        key: Vec<u8>,
        kind: String,
    },
    /// The key does not exist any more.
    Vanished(Vec<u8>),
}

/// A key whose value is read.
struct Wanted {
    key: Vec<u8>,
    kind: Kind,
}

enum Kind {
    String,
    /// Another type, by its name.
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

/// Calls `visit` with the value of each key, and with its expiry if `times` is given.
pub fn visit_records(
    link: &mut Link,
    keys: Vec<Vec<u8>>,
    times: Option<Times>,
    visit: &mut dyn FnMut(Item) -> Result<Flow>,
) -> Result<Flow> {
    let (found, vanished) = survey(link, keys)?;
    for key in vanished {
        if visit(Item::Vanished(key))? == Flow::Stop {
            return Ok(Flow::Stop);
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
        if fetch(link, group, times, visit)? == Flow::Stop {
            return Ok(Flow::Stop);
        }
    }
    Ok(Flow::Continue)
}

/// The keys that exist, with the lengths of their values in bytes, and the keys that do not.
type Survey = (Vec<(Wanted, u64)>, Vec<Vec<u8>>);

/// Asks for the types and lengths of values. Strings are first.
fn survey(link: &mut Link, keys: Vec<Vec<u8>>) -> Result<Survey> {
    if keys.is_empty() {
        return Ok((Vec::new(), Vec::new()));
    }
    let mut packed = Vec::new();
    for key in &keys {
        cmd("TYPE").arg(key).pack_into(&mut packed);
        cmd("STRLEN").arg(key).pack_into(&mut packed);
    }
    link.send(&packed).map_err(|broken| link.lost(&broken, Effect::Reads))?;
    let mut found = Vec::with_capacity(keys.len());
    let mut others = Vec::new();
    let mut vanished = Vec::new();
    for key in keys {
        let reply = link.answer(Effect::Reads)?;
        let kind = bytes("TYPE", reply, link.name())?.unwrap_or_default();
        // `STRLEN` fails for other types. The type is known already.
        let length = number(&link.reply(Effect::Reads)?);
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

/// Adds the lengths of collections.
fn measure(link: &mut Link, others: Vec<Wanted>) -> Result<Vec<(Wanted, u64)>> {
    if others.is_empty() {
        return Ok(Vec::new());
    }
    let mut packed = Vec::new();
    for wanted in &others {
        cmd("MEMORY").arg("USAGE").arg(&wanted.key).pack_into(&mut packed);
    }
    link.send(&packed).map_err(|broken| link.lost(&broken, Effect::Reads))?;
    let measure = |wanted: Wanted| -> Result<(Wanted, u64)> {
        // Some servers do not know the command, or do not permit it.
        let length = number(&link.reply(Effect::Reads)?);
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
    link: &mut Link,
    mut keys: Vec<Wanted>,
    times: Option<Times>,
    visit: &mut dyn FnMut(Item) -> Result<Flow>,
) -> Result<Flow> {
    while !keys.is_empty() {
        let mut packed = Vec::new();
        for wanted in &keys {
            let time = times.map(|times| times.command(&wanted.key));
            time.iter().for_each(|time| time.pack_into(&mut packed));
            wanted.command().pack_into(&mut packed);
            time.iter().for_each(|time| time.pack_into(&mut packed));
        }
        link.send(&packed).map_err(|broken| link.lost(&broken, Effect::Reads))?;
        let asked = now();
        let mut changed = Vec::new();
        for wanted in keys {
            let before = lasting(link, times, asked)?;
            let value = link.reply(Effect::Reads)?;
            let after = lasting(link, times, asked)?;
            if !before.is_as(after) {
                changed.push(wanted);
            } else if visit(item(wanted, value, after, link)?)? == Flow::Stop {
                return Ok(Flow::Stop);
            }
        }
        keys = changed;
    }
    Ok(Flow::Continue)
}

fn item(wanted: Wanted, reply: Value, lasting: Lasting, link: &Link) -> Result<Item> {
    let Wanted { key, kind } = wanted;
    let expires_at = match lasting {
        Lasting::Gone => return Ok(Item::Vanished(key)),
        Lasting::Ever => None,
        Lasting::Until(at) => Some(at),
    };
    let (value, kind) = match (reply, kind) {
        // The key has changed to another type since `TYPE`.
        (Value::Error(error), Kind::String) if error.kind() == ErrorKind::WrongType => {
            return Ok(Item::Vanished(key));
        }
        // Some servers do not know `DUMP`, or do not permit it.
        (Value::Error(error), Kind::Other(kind))
            if matches!(error.kind(), ErrorKind::Generic | ErrorKind::NoPermission) =>
        {
            return Ok(Item::Unreadable { key, kind });
        }
        (Value::Error(error), _) => return Err(refusal(&error, link.endpoint())),
        (value, kind) => (bytes("GET or DUMP", value, link.name())?, kind),
    };
    let Some(value) = value else { return Ok(Item::Vanished(key)) };
    Ok(match kind {
        Kind::String => Item::Record(Record::string(key, value, expires_at)),
        Kind::Other(kind) => match restore(&value).and_then(|object| types::pack(object).ok()) {
            Some((tag, value)) => {
                Item::Record(Record { key, value, tag, version: None, expires_at })
            }
            None => Item::Unreadable { key, kind },
        },
    })
}

/// The value of a payload. `None` if the type is unknown.
fn restore(payload: &[u8]) -> Option<rdb::Object> {
    // Compressed strings become longer. The length of the result is checked later.
    rdb::decode_any_version(payload, 2 * MAX_VALUE_LENGTH).ok()
}
