//! Removes the expired fields of large hashes from the store.
//!
//! ```text
//!  Deadlines   12:00 f │ 12:05 b │ 12:07 d       removes the fields f and b
//!                                └ now
//! ```
//!
//! A small hash loses its expired fields with its next change. A large one may have millions of them,
//! and a change writes only a few fields. The event `hexpired` of a large hash is published here, once
//! for each batch, and that of a small one by `notify::deadlines`.

use aryavarth_resp::{Command, cmd};
use aryavarth_settings::KeyEvents;
use aryavarth_values::elements::{
    CollectionId, ElementRef, Part, name, name_suffix, read_owner, split_deadline, suffix,
};
use aryavarth_write_path::{Commands, Note, State};

use crate::Data;
use crate::bookkeeping::Bookkeeping;
use crate::changes::records;
use crate::error::CommandError;
use crate::sweep::{batch_limit, lock};

/// Maximum number of fields that one batch removes. They are checked while the queue is locked.
const AT_ONCE: usize = 128;

/// Removes some expired fields of a collection, if there are any.
pub(super) fn remove_some(
    data: &Data,
    id: CollectionId,
) -> Result<Option<Bookkeeping>, CommandError> {
    // A field has several elements.
    let limit = batch_limit(data, id).div_ceil(2).min(AT_ONCE);
    let next = data.store.now().0.saturating_add(1).to_be_bytes();
    let range = id.key(Part::Deadlines, &[])..id.key(Part::Deadlines, &next);
    let expired = data.databases.elements().range(range).keys();
    let expired = expired.take(limit).collect::<aryavarth::Result<Vec<Vec<u8>>>>()?;
    if expired.is_empty() {
        return Ok(None);
    }
    // Loads the fields into memory, so that nothing waits for the disk while the queue is locked.
    for key in &expired {
        find_field(data, id, key)?;
    }
    let notes = notes(data, id)?;
    let Some(mut state) = lock(data, id) else { return Ok(None) };
    let (mut removed, term) = (Vec::new(), state.term());
    for key in expired {
        removed.extend(elements_of_field(data, &mut state, id, key)?);
    }
    // Another leader may have changed the hash while it was read.
    if removed.is_empty() || !data.leads(&mut state) || state.term() != term {
        return Ok(None);
    }
    if state.has_much_gathered() {
        state.propose_gathered();
    }
    if data.write_queues.observed().wants_descriptions() {
        describe(data, &mut state, id, &removed)?;
    }
    Ok(Some(Bookkeeping::stage(data, state, |state| {
        removed.iter().for_each(|key| state.stage_element(key, None));
        // Some removed elements may only be earlier deadlines of fields that still exist.
        if removed.iter().any(|key| ElementRef { key, value: &[] }.is_in(Part::Expiring)) {
            state.annotate(notes);
        }
    })))
}

/// Describes the removal of these elements as `HDEL`, if a key still has the collection.
fn describe(
    data: &Data,
    state: &mut State,
    id: CollectionId,
    removed: &[Vec<u8>],
) -> Result<(), CommandError> {
    let (databases, now, owner) = (&data.databases, data.store.now(), id.key(Part::Owner, &[]));
    let owner = records::newest(state, (databases.elements(), &owner), now, |_, it| it.to_vec())?;
    let Some((keyspace, key)) = owner.as_deref().and_then(read_owner) else { return Ok(()) };
    let Some(database) = databases.of_keyspace(keyspace) else { return Ok(()) };
    let place = (databases.keyspace(database), key);
    let root = records::newest(state, place, now, |_, root| CollectionId::of_root(root))?;
    let fields = removed.iter().filter(|key| ElementRef { key, value: &[] }.is_in(Part::Expiring));
    let mut names = fields.map(|key| name(suffix(key))).peekable();
    if root.flatten() == Some(id) && names.peek().is_some() {
        let removal = names.fold(cmd("HDEL").arg(key), Command::arg);
        state.describe(keyspace, Some(Commands::of(&removal)));
    }
    Ok(())
}

/// The event for the key of a hash that loses expired fields. Empty if the whole hash has expired:
/// its key has other events.
fn notes(data: &Data, id: CollectionId) -> Result<Vec<Note>, CommandError> {
    let mut notes = Vec::new();
    if !data.events().wants(KeyEvents::HASH) {
        return Ok(notes);
    }
    let (databases, owner) = (&data.databases, id.key(Part::Owner, &[]));
    let owner = databases.elements().reader().read(&owner, |entry| entry.value.to_vec())?;
    let Some((keyspace, key)) = owner.as_deref().and_then(read_owner) else { return Ok(notes) };
    let Some(database) = databases.of_keyspace(keyspace) else { return Ok(notes) };
    let reader = databases.keyspace(database).reader();
    let root = reader.read(key, |entry| CollectionId::of_root(entry.value))?;
    if root.flatten() == Some(id) {
        data.write_queues.observed().note_event(
            &mut notes,
            KeyEvents::HASH,
            "hexpired",
            database,
            key,
        );
    }
    Ok(notes)
}

/// The keys of the elements that a field has left behind. `expired` is the one in [`Part::Deadlines`].
/// Empty if uncommitted changes contain the field.
fn elements_of_field(
    data: &Data,
    state: &mut State,
    id: CollectionId,
    expired: Vec<u8>,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let Some((field, is_current)) = find_field(data, id, &expired)? else {
        return Ok(Vec::new());
    };
    if state.find_element(&expired).is_some() || state.find_element(&field).is_some() {
        return Ok(Vec::new());
    }
    // The field may have got another deadline since `expired` was read.
    if is_current { Ok(vec![expired, field]) } else { Ok(vec![expired]) }
}

/// The key of the element in [`Part::Expiring`] that belongs to one in [`Part::Deadlines`], and
/// whether it has the same deadline. `None` if `expired` is malformed.
fn find_field(
    data: &Data,
    id: CollectionId,
    expired: &[u8],
) -> Result<Option<(Vec<u8>, bool)>, CommandError> {
    let Some((deadline, name)) = split_deadline(suffix(expired)) else { return Ok(None) };
    let field = id.key(Part::Expiring, &name_suffix(name));
    let reader = data.databases.elements().reader();
    let current = reader.read(&field, |entry| split_deadline(entry.value).map(|(at, _)| at))?;
    Ok(Some((field, current.flatten() == Some(deadline))))
}
