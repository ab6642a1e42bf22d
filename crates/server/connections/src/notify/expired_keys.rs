//! `DEL` for keys that have expired, and `HDEL` for such fields of small hashes.
//!
//! Nothing is written when a key expires, and a Redis replica hides such a key but never removes it. These
//! commands free its memory, and notify the consumers of the change stream.
//! No later change depends on them: one that creates a key begins with `DEL`.

use aryavarth::{UnixMillis, ValueTag};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::changes::records;
use aryavarth_resp::{Command, cmd};
use aryavarth_types::rdb::Object;
use aryavarth_types::types::{self, ValueType};
use aryavarth_write_path::{Commands, TouchedQueues};

use super::Notifier;

/// Maximum number of keys that are checked while the queue is locked.
const AT_ONCE: usize = 256;

/// Describes the expiry of some keys. Returns whether there may be more.
pub fn describe_some(data: &Data, notifier: &Notifier) -> bool {
    if !notifier.has_expired_keys() {
        return false;
    }
    let mut keys = notifier.take_expired_keys(AT_ONCE);
    let now = data.now();
    let mut has_more = keys.len() == AT_ONCE;
    keys.sort_by_cached_key(|(_, key)| data.queue_of(key));
    let mut guard = data.queue_guard();
    let touched = TouchedQueues::default();
    for (number, key) in &keys {
        let state = guard.lock(data.queue_of(key));
        // The holder of a lock may still change a key that it has seen before its deadline.
        if state.locks().cover(key) {
            notifier.note_expired(*number, key);
            has_more = false;
            continue;
        }
        if !data.leads(state) {
            continue;
        }
        let Some(database) = data.databases().of_keyspace(*number) else { continue };
        let place = (data.databases().keyspace(database), &key[..]);
        let of_fields = |tag, value: &[u8]| removal_of_fields(key, (tag, value), now);
        // The key may have been written again.
        let removal = match records::newest(state, place, now, of_fields) {
            Ok(None) => cmd("DEL").arg(key),
            Ok(Some(Some(removal))) => removal,
            Ok(Some(None)) | Err(_) => continue,
        };
        state.describe_unwritten(*number, Commands::of(&removal));
        touched.add(state.queue_id());
    }
    guard.release();
    data.propose_touched(&touched);
    has_more
}

/// The command that removes the expired fields of a small hash, if there are any.
fn removal_of_fields(
    key: &[u8],
    (tag, value): (ValueTag, &[u8]),
    now: UnixMillis,
) -> Option<Command> {
    let object = (tag == ValueType::Hash.tag()).then(|| types::unpack(tag, value))??;
    let Object::Hash(mut fields) = object else { return None };
    fields.retain(|field| field.expires_at.is_some_and(|at| at <= now.0));
    let names = fields.iter().map(|field| &field.name);
    (!fields.is_empty()).then(|| names.fold(cmd("HDEL").arg(key), Command::arg))
}
