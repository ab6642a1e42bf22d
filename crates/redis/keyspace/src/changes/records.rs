//! Whole values as commands of Redis.
//!
//! Redis and Valkey do not read each other's payloads with deadlines of fields. So these deadlines are separate
//! commands, `HPEXPIREAT`. A replica also gets `HDEL` when fields have expired.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use aryavarth::{Effect, Keyspace, KvStore, UnixMillis, ValueTag};
use aryavarth_resp::{Command, cmd};
use aryavarth_types::catalog;
use aryavarth_types::hash::{Fields, LATEST_DEADLINE};
use aryavarth_types::rdb::{self, Object};
use aryavarth_types::types::{self, ValueType};
use aryavarth_write_path::{Commands, State};

/// A value for a replica.
enum Payload {
    /// As `DUMP` replies.
    Dumped(Vec<u8>),
    /// All fields of the hash have expired.
    Empty,
}

/// A packed value without what has expired by `now`. `None` if it is malformed or a root.
fn payload(store: &KvStore, tag: ValueTag, bytes: &[u8], now: UnixMillis) -> Option<Payload> {
    if tag == ValueTag::PLAIN {
        return Some(Payload::Dumped(rdb::encode_string(bytes)));
    }
    let mut object = types::unpack(tag, bytes)?;
    if let Object::Hash(fields) = &mut object {
        fields.retain_mut(|field| field.expires_at.take().is_none_or(|at| at > now.0));
        if fields.is_empty() {
            return Some(Payload::Empty);
        }
    }
    object.remove_expired_messages(time_of_day(store, now));
    Some(Payload::Dumped(rdb::encode(&object)))
}

/// A deadline of the store in milliseconds since 1970.
pub fn time_of_day(store: &KvStore, deadline: UnixMillis) -> u64 {
    store.clock().time_of_day(deadline).0.clamp(1, i64::MAX.unsigned_abs())
}

/// The commands that have the effect of a record, whatever the key had before. `None` if the value is
/// malformed or a root.
pub fn whole(store: &KvStore, key: &[u8], effect: Effect<'_>) -> Option<Commands> {
    let now = store.now();
    let mut commands = Commands::of(&without_field_deadlines(store, key, effect, now)?);
    if let Effect::Set { value, tag, .. } = effect
        && tag == ValueType::Hash.tag()
    {
        let fields = Fields::of(value, now).map(|field| (field.name, field.deadline));
        field_deadlines(store, key, fields).for_each(|command| commands.add(&command));
    }
    Some(commands)
}

/// Bytes that the commands of [`whole`] need for repetitions of the key.
pub(crate) fn repeated_bytes(store: &KvStore, key: &[u8], effect: Effect<'_>) -> usize {
    match effect {
        Effect::Set { value, tag, .. } if tag == ValueType::Hash.tag() => {
            let deadlines = Fields::of(value, store.now()).filter_map(|field| field.deadline);
            deadlines.collect::<BTreeSet<_>>().len() * key.len()
        }
        _ => 0,
    }
}

/// The commands that give fields their deadlines, one for each moment.
pub fn field_deadlines<'f>(
    store: &KvStore,
    key: &[u8],
    fields: impl Iterator<Item = (&'f [u8], Option<UnixMillis>)>,
) -> impl Iterator<Item = Command> {
    let mut by_deadline: BTreeMap<UnixMillis, Vec<&[u8]>> = BTreeMap::new();
    for (name, deadline) in fields.filter_map(|(name, deadline)| Some((name, deadline?))) {
        by_deadline.entry(deadline).or_default().push(name);
    }
    by_deadline.into_iter().map(move |(deadline, names)| {
        let expire =
            cmd("HPEXPIREAT").arg(key).number(time_of_day(store, deadline).min(LATEST_DEADLINE));
        let expire = expire.arg("FIELDS").number(names.len() as u64);
        names.into_iter().fold(expire, Command::arg)
    })
}

/// Whether there is one of the [`field_deadlines`].
pub fn has_field_deadlines(commands: &Commands) -> bool {
    let mut has_any = false;
    // They always follow the command that writes the fields.
    if commands.count > 1 {
        Commands::each(&commands.packed, |words, _| has_any |= words.is(0, "HPEXPIREAT"));
    }
    has_any
}

/// Removes the [`field_deadlines`], which Redis 7.2 would refuse.
pub fn remove_field_deadlines(commands: &mut Cow<'_, Commands>) {
    if !has_field_deadlines(commands) {
        return;
    }
    let mut others = Commands::default();
    Commands::each(&commands.packed, |words, packed| {
        if !words.is(0, "HPEXPIREAT") {
            others.packed.extend_from_slice(packed);
            others.count += 1;
        }
    });
    *commands = Cow::Owned(others);
}

fn without_field_deadlines(
    store: &KvStore,
    key: &[u8],
    effect: Effect<'_>,
    now: UnixMillis,
) -> Option<Command> {
    let Effect::Set { value, tag, expires_at } = effect else { return Some(cmd("DEL").arg(key)) };
    let deadline = types::key_deadline(tag, value, expires_at).map(|at| time_of_day(store, at));
    if tag == ValueTag::PLAIN {
        let set = cmd("SET").arg(key).arg(value);
        return Some(deadline.into_iter().fold(set, |set, at| set.arg("PXAT").number(at)));
    }
    Some(match payload(store, tag, value, now)? {
        Payload::Empty => cmd("DEL").arg(key),
        Payload::Dumped(payload) => {
            let restore = cmd("RESTORE").arg(key).number(deadline.unwrap_or(0)).arg(payload);
            restore.arg("REPLACE").arg("ABSTTL")
        }
    })
}

/// The command that replaces the whole catalog of a replica, which may be a Redis.
pub fn functions(entries: &[catalog::Entry]) -> Command {
    // `FUNCTION FLUSH` would keep the definitions of search indexes.
    cmd("FUNCTION").arg("RESTORE").arg(aryavarth_types::rdb::encode_functions(entries)).arg("FLUSH")
}

/// Calls `take` with the record of `key` after all writes of a queue. `None` if there is no such key at `now`.
///
/// # Errors
/// If the record cannot be read.
pub fn newest<R>(
    state: &mut State,
    (keyspace, key): (&Keyspace, &[u8]),
    now: UnixMillis,
    mut take: impl FnMut(ValueTag, &[u8]) -> R,
) -> aryavarth::Result<Option<R>> {
    match state.find(keyspace.number(), key).map(|uncommitted| uncommitted.effect) {
        Some(Effect::Set { value, tag, expires_at }) if expires_at.is_none_or(|at| at > now) => {
            Ok(Some(take(tag, value)))
        }
        Some(_) => Ok(None),
        None => keyspace.reader().read(key, |entry| take(entry.tag, entry.value)),
    }
}
