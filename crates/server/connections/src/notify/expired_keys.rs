//! Propagates expirations to replicas and the change stream, as `DEL` for keys and `HDEL` for the
//! fields of small hashes.
//!
//! Nothing is written to the store when a key expires, and a Redis replica hides an expired key but
//! never removes it. These commands free the replica's memory and notify change stream consumers.
//! No later change depends on them, because a change that creates a key always begins with its own
//! `DEL`.

use aryavarth::{UnixMillis, ValueTag};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::changes::records;
use aryavarth_resp::{Command, cmd};
use aryavarth_types::rdb::Object;
use aryavarth_types::types::{self, ValueType};
use aryavarth_write_path::{EncodedCommands, TouchedQueues};

use super::Notifier;

/// Maximum number of keys checked per call, which bounds how long a write queue stays locked.
const MAX_KEYS_PER_CALL: usize = 256;

/// Emits `DEL` or `HDEL` commands for a limited number of expired keys, and returns whether more
/// may remain.
pub fn propagate_expirations(data: &Data, notifier: &Notifier) -> bool {
    if !notifier.has_expired_keys() {
        return false;
    }
    let mut keys = notifier.take_expired_keys(MAX_KEYS_PER_CALL);
    let now = data.now();
    let mut has_more = keys.len() == MAX_KEYS_PER_CALL;
    keys.sort_by_cached_key(|(_, key)| data.queue_for_key(key));
    let mut guard = data.queue_guard();
    let touched = TouchedQueues::default();
    for (number, key) in &keys {
        let state = guard.lock(data.queue_for_key(key));
        // Retry locked keys later, because the lock holder may still modify a key that it read
        // before the key expired.
        if state.locks().is_key_locked(key) {
            notifier.record_expired(*number, key);
            has_more = false;
            continue;
        }
        if !data.prepare_write_if_leader(state) {
            continue;
        }
        let Some(database) = data.databases().database_for_keyspace(*number) else { continue };
        let place = (data.databases().keyspace(database), &key[..]);
        let of_fields = |tag, value: &[u8]| removal_of_fields(key, (tag, value), now);
        // Check the newest version of the key, which may have been rewritten since it expired.
        let removal = match records::with_latest_record(state, place, now, of_fields) {
            Ok(None) => cmd("DEL").arg(key),
            Ok(Some(Some(removal))) => removal,
            Ok(Some(None)) | Err(_) => continue,
        };
        state.replicate_without_write(*number, EncodedCommands::from_command(&removal));
        touched.add(state.queue_id());
    }
    guard.release();
    data.propose_batches_in_queues(&touched);
    has_more
}

/// Returns an `HDEL` command for the expired fields of a small hash, or `None` if there are none.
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
