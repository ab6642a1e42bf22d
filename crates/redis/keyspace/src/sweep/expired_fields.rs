//! Removes the expired fields of large hashes from the store.
//!
//! ```text
//!  Deadlines   12:00 f │ 12:05 b │ 12:07 d       removes the fields f and b
//!                                └ now
//! ```
//!
//! A small hash drops its expired fields the next time it is written. A large hash cannot, because
//! it may have millions of them and a write touches only a few fields. For a large hash, this
//! module publishes one `hexpired` event per batch of removals. The events for small hashes are
//! published by `notify::deadlines`.

use aryavarth_resp::{Command, cmd};
use aryavarth_settings::KeyEvents;
use aryavarth_types::elements::{
    CollectionId, CollectionPart, ElementRef, decode_name_suffix, decode_owner, encode_name_suffix,
    split_deadline, suffix,
};
use aryavarth_write_path::{BatchAnnotation, ChangedRecords, EncodedCommands, QueueState};

use super::elements;
use crate::Data;
use crate::bookkeeping::BookkeepingBatch;
use crate::changes::records;
use crate::error::CommandError;
use crate::sweep::{batch_limit, lock_collection_queue};

/// Maximum number of fields per batch, which bounds the checks made while the write queue is
/// locked.
const MAX_FIELDS_PER_BATCH: usize = 128;

pub(super) struct FieldSweepOutcome {
    pub batch: BookkeepingBatch,
    pub fields: usize,
    /// Whether the hash may have further expired fields.
    pub has_more: bool,
}

/// Removes some expired fields of a collection, if there are any.
pub(super) fn sweep_expired_fields(
    data: &Data,
    id: CollectionId,
) -> Result<Option<FieldSweepOutcome>, CommandError> {
    // Halve the limit, because each expiring field is stored as two elements.
    let limit = batch_limit(data, id).div_ceil(2).min(MAX_FIELDS_PER_BATCH);
    let next = data.store.now().0.saturating_add(1).to_be_bytes();
    let range = id.element_key(CollectionPart::Deadlines, &[])
        ..id.element_key(CollectionPart::Deadlines, &next);
    let (expired, has_more) = elements::keys_in_range(data, &range, limit)?;
    if expired.is_empty() {
        return Ok(None);
    }
    // Preload the fields, so that nothing blocks on the disk while the queue is locked.
    for key in &expired {
        elements_of_field(data, None, id, key)?;
    }
    let notes = notes(data, id)?;
    let Some(mut state) = lock_collection_queue(data, id) else { return Ok(None) };
    let mut removed = Vec::new();
    let term = state.term();
    for key in &expired {
        removed.extend(elements_of_field(data, state.changed_records(id), id, key)?);
    }
    // Recheck leadership, because another leader could have changed the hash while it was being
    // read.
    if removed.is_empty() || !data.prepare_write_if_leader(&mut state) || state.term() != term {
        return Ok(None);
    }
    let batch = elements::remove(data, state, (id, &removed), |state| {
        // Send notifications only if a field was actually removed. The sweep may have removed
        // nothing but stale deadline records of fields that still exist.
        if removed
            .iter()
            .any(|key| ElementRef { key, value: &[] }.belongs_to_part(CollectionPart::Expiring))
        {
            state.add_annotations(notes);
        }
        if data.write_queues.observers().needs_replication_commands() {
            describe(data, state, id, &removed)
        } else {
            Ok(())
        }
    })?;
    Ok(batch.map(|batch| FieldSweepOutcome { batch, fields: expired.len(), has_more }))
}

/// Describes the removed fields to replicas as an `HDEL`, if the collection still belongs to a key.
fn describe(
    data: &Data,
    state: &mut QueueState,
    id: CollectionId,
    removed: &[Vec<u8>],
) -> Result<(), CommandError> {
    let databases = &data.databases;
    let now = data.store.now();
    let owner = id.element_key(CollectionPart::Owner, &[]);
    let owner = records::with_latest_record(
        state,
        (databases.elements_keyspace(), &owner),
        now,
        |_, it| it.to_vec(),
    )?;
    let Some((keyspace, key)) = owner.as_deref().and_then(decode_owner) else { return Ok(()) };
    let Some(database) = databases.database_for_keyspace(keyspace) else { return Ok(()) };
    let place = (databases.keyspace(database), key);
    let root =
        records::with_latest_record(state, place, now, |_, root| CollectionId::from_root(root))?;
    let fields = removed
        .iter()
        .filter(|key| ElementRef { key, value: &[] }.belongs_to_part(CollectionPart::Expiring));
    let mut names = fields.map(|key| decode_name_suffix(suffix(key))).peekable();
    if root.flatten() == Some(id) && names.peek().is_some() {
        let removal = names.fold(cmd("HDEL").arg(key), Command::arg);
        state.attach_replication_commands(keyspace, Some(EncodedCommands::from_command(&removal)));
    }
    Ok(())
}

/// Returns the notifications for a hash whose fields have expired. There are none if the whole hash
/// has expired, because its key then gets its own events.
fn notes(data: &Data, id: CollectionId) -> Result<Vec<BatchAnnotation>, CommandError> {
    let mut notes = Vec::new();
    let observed = data.write_queues.observers();
    if !data.enabled_key_events().should_publish(KeyEvents::HASH)
        && !observed.observes_all_batches()
    {
        return Ok(notes);
    }
    let databases = &data.databases;
    let owner = id.element_key(CollectionPart::Owner, &[]);
    let owner =
        databases.elements_keyspace().reader().read(&owner, |entry| entry.value.to_vec())?;
    let Some((keyspace, key)) = owner.as_deref().and_then(decode_owner) else { return Ok(notes) };
    let Some(database) = databases.database_for_keyspace(keyspace) else { return Ok(notes) };
    let reader = databases.keyspace(database).reader();
    let root = reader.read(key, |entry| CollectionId::from_root(entry.value))?;
    if root.flatten() == Some(id) {
        if observed.observes_all_batches() {
            // Invalidate the key for clients that track it. `CoveredElements` keeps this change
            // from being replicated a second time, because `describe` already generates its `HDEL`.
            notes.extend([
                BatchAnnotation::Changed { keyspace, key: key.into() },
                BatchAnnotation::CoveredElements,
            ]);
        }
        observed.record_event(&mut notes, KeyEvents::HASH, "hexpired", database, key);
    }
    Ok(notes)
}

/// Returns the element keys to remove for an expired field, given its key in
/// [`CollectionPart::Deadlines`]. The result is empty if the field has changed since that key was
/// read.
fn elements_of_field(
    data: &Data,
    changed: Option<ChangedRecords<'_>>,
    id: CollectionId,
    expired: &[u8],
) -> Result<Vec<Vec<u8>>, CommandError> {
    let Some((deadline, name)) = split_deadline(suffix(expired)) else { return Ok(Vec::new()) };
    let field = id.element_key(CollectionPart::Expiring, &encode_name_suffix(name));
    let current = elements::read(data, changed, &field, |it| split_deadline(it).map(|(at, _)| at))?;
    let own = elements::read(data, changed, expired, |_| expired.to_vec())?;
    Ok(own.into_iter().chain((current.flatten() == Some(deadline)).then_some(field)).collect())
}
