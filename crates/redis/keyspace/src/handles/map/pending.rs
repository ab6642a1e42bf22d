//! Buffers a command's changes to a set, hash or sorted set that is stored in blocks.
//!
//! Each element is read at most once, when the command first names it. Its row holds both the
//! stored value and the current one, which determine the entries to write in each part of the
//! collection:
//!
//! ```text
//!  name   stored   current      Names            Scores
//!  a      1        1
//!  b      2        7            replace b → 7    remove (2, b), add (7, b)
//!  c      none     3            add c → 3        add (3, c)
//! ```

use std::borrow::Cow;

use aryavarth::UnixMillis;
use aryavarth_types::blocks::InsertionOrder;
use aryavarth_types::elements::{
    CollectionPart, CompactEncoding, CompactEncodingState, KEY_OVERHEAD, MAX_ELEMENT_NAME_LENGTH,
    decode_name_suffix, name_hash, prefix_with_deadline, split_deadline, suffix,
};
use aryavarth_types::map::NamedCollection;
use aryavarth_types::table::{InsertionOrderedMap, TextSpan};
use aryavarth_types::types::{Collection, ValueType};

use super::view::Blocks;
use crate::Context;
use crate::error::CommandError;
use crate::handles::collections::MALFORMED;
use crate::handles::elements::{CollectionRoot, Elements, InlineKey};
use crate::handles::storage::element_writes::{ElementWrites, WriteKind};
use crate::handles::storage::remainder;
use crate::handles::write::{DEL, Event};

/// The storage key of a named element.
pub(super) struct ElementKey(InlineKey);

impl ElementKey {
    #[inline]
    pub fn new(blocks: &Blocks, name: &[u8]) -> ElementKey {
        let prefix = blocks.root.id.named_element_key_prefix(CollectionPart::Names, name);
        let mut key = InlineKey::from_slice(&prefix);
        key.extend_from_slice(name);
        ElementKey(key)
    }

    /// Calls `take` with the element's stored value and deadline, even if it has expired. If `take`
    /// is called twice, its last result is returned.
    #[inline]
    pub fn read<R>(
        &self,
        elements: &mut Elements<'_, '_, '_>,
        mut take: impl FnMut(&[u8], Option<UnixMillis>) -> R,
    ) -> Result<Option<R>, CommandError> {
        if self.0.len() > KEY_OVERHEAD + MAX_ELEMENT_NAME_LENGTH {
            return Ok(None);
        }
        if let Some(taken) = elements.read(&self.0, |value| take(value, None))? {
            return Ok(Some(taken));
        }
        let Some(field) = elements.expiring_field(suffix(&self.0))? else { return Ok(None) };
        let (deadline, value) = split_deadline(&field.value).ok_or(MALFORMED)?;
        Ok(Some(take(value, Some(deadline))))
    }
}

/// The elements that a command has accessed, keyed by their key suffix and in order of access.
#[derive(Default)]
pub(super) struct PendingChanges {
    rows: InsertionOrderedMap<Row>,
}

/// An element's value before and after the command. `None` means that it does not exist.
#[derive(Clone, Copy, Default)]
struct Row {
    stored: Option<BufferedValue>,
    current: Option<BufferedValue>,
}

#[derive(Clone, Copy)]
struct BufferedValue {
    /// The encoded value. A score is followed by the member's name, because together they are the
    /// member's key suffix in [`CollectionPart::Scores`].
    text: TextSpan,
    deadline: Option<UnixMillis>,
}

/// The result of trying to write buffered changes to a collection's blocks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Written,
    /// Nothing was written, and the collection must be stored as a new value instead.
    NeedsRewrite,
}

const fn has_scores<C: Collection>() -> bool {
    matches!(C::TYPE, ValueType::SortedSet)
}

impl PendingChanges {
    /// Returns the index of the row that buffers the element called `name`. The element is read
    /// from the store on its first access.
    #[inline]
    pub fn load<C: NamedCollection>(
        &mut self,
        cx: &mut Context<'_, '_>,
        blocks: &Blocks,
        name: &[u8],
    ) -> Result<usize, CommandError> {
        // A `put` usually follows a `get` of the same name, which then need not be hashed again.
        match self.rows.len().checked_sub(1) {
            Some(last) if decode_name_suffix(self.rows.name(last)) == name => Ok(last),
            _ => self.find_or_read::<C>(cx, blocks, name),
        }
    }

    fn find_or_read<C: NamedCollection>(
        &mut self,
        cx: &mut Context<'_, '_>,
        blocks: &Blocks,
        name: &[u8],
    ) -> Result<usize, CommandError> {
        let key = ElementKey::new(blocks, name);
        if !self.rows.is_empty() {
            if let Some(row) = self.rows.find(suffix(&key.0)) {
                return Ok(row);
            }
            cx.check_memory_budget()?;
        }
        let text = self.rows.add_joined_text(suffix(&key.0), &[]);
        let stored = key.read(&mut blocks.elements::<C>(cx), |bytes, deadline| {
            C::decode_value(bytes, deadline).map(|value| self.buffer::<C>(name, value))
        })?;
        let stored = stored.map(|value| value.ok_or(MALFORMED)).transpose()?;
        let current = stored.filter(|value| value.deadline.is_none_or(|at| at > cx.now()));
        self.rows.push(text, Row { stored, current });
        Ok(self.rows.len() - 1)
    }

    /// Removes an element that the caller has just read by rank or at random, without looking it up
    /// again. The element must not be in this buffer yet.
    pub fn remove_known<C: NamedCollection>(&mut self, name: &[u8], value: C::Value<'_>) {
        let text = self.rows.add_joined_text(&name_hash(name), name);
        let stored = Some(self.buffer::<C>(name, value));
        self.rows.push(text, Row { stored, current: None });
    }

    #[inline]
    fn buffer<C: NamedCollection>(&mut self, name: &[u8], value: C::Value<'_>) -> BufferedValue {
        let (bytes, deadline) = C::encode_value(value);
        let name = if has_scores::<C>() { name } else { &[] };
        BufferedValue { text: self.rows.add_joined_text(bytes.as_ref(), name), deadline }
    }

    #[inline]
    fn bytes<C: Collection>(&self, value: BufferedValue) -> &[u8] {
        let text = self.rows.text(value.text);
        if has_scores::<C>() { &text[..size_of::<f64>()] } else { text }
    }

    /// Returns the value of the buffered element at index `row`, including any unsaved change.
    #[inline]
    pub fn value<C: NamedCollection>(&self, row: usize) -> Option<C::Value<'_>> {
        let value = self.rows.value_at(row).current?;
        C::decode_value(self.bytes::<C>(value), value.deadline)
    }

    /// Sets the buffered element at index `row`, or removes it if `value` is `None`. Returns
    /// whether the element existed before.
    #[inline]
    pub fn update<C: NamedCollection>(
        &mut self,
        row: usize,
        name: &[u8],
        value: Option<C::Value<'_>>,
    ) -> bool {
        let before = self.rows.value_at(row);
        let current = value.map(|value| self.buffer::<C>(name, value));
        self.rows.replace(row, Row { current, ..before });
        before.current.is_some()
    }

    pub fn set_deadline(&mut self, row: usize, deadline: Option<UnixMillis>) {
        let before = self.rows.value_at(row);
        let current = before.current.map(|value| BufferedValue { deadline, ..value });
        self.rows.replace(row, Row { current, ..before });
    }

    /// Returns the names of the accessed fields whose stored values have expired, in key order.
    pub fn expired_names(&self, now: UnixMillis) -> Vec<Vec<u8>> {
        let has_expired =
            |row: &Row| row.stored.and_then(|it| it.deadline).is_some_and(|at| at <= now);
        let mut expired: Vec<_> = self.rows.iter().filter(|(_, row)| has_expired(row)).collect();
        expired.sort_unstable_by_key(|(suffix, _)| *suffix);
        expired.into_iter().map(|(suffix, _)| decode_name_suffix(suffix).to_vec()).collect()
    }

    /// Iterates over the key suffixes and rows of the elements that differ from what is stored.
    #[inline]
    fn changed_rows(&self) -> impl Iterator<Item = (&[u8], Row)> {
        let content = |value: BufferedValue| (self.rows.text(value.text), value.deadline);
        self.rows.iter().filter(move |(_, row)| row.stored.map(content) != row.current.map(content))
    }

    pub fn is_unchanged(&self) -> bool {
        self.changed_rows().next().is_none()
    }

    /// Applies the changes to a decoded copy of the whole collection.
    #[cold]
    pub fn apply_to<C: NamedCollection>(self, table: &mut C::Table) {
        for row in 0..self.rows.len() {
            C::table_update(table, decode_name_suffix(self.rows.name(row)), self.value::<C>(row));
        }
    }

    /// Estimates how many bytes the buffered changes will take up in a write batch.
    #[inline]
    pub fn estimated_bytes<C: Collection>(&self) -> usize {
        if self.rows.is_empty() {
            return 0;
        }
        let mut writes = ElementWrites::default();
        self.changed_rows()
            .for_each(|(suffix, row)| self.add_writes::<C>(suffix, row, &mut writes));
        writes.estimated_write_bytes()
    }

    /// Adds the writes that turn the stored value of one element into its current value.
    #[inline]
    fn add_writes<'p, C: Collection>(
        &'p self,
        suffix: &'p [u8],
        row: Row,
        writes: &mut ElementWrites<'p>,
    ) {
        let primary = |value: BufferedValue| match value.deadline {
            None => (CollectionPart::Names, Cow::Borrowed(self.bytes::<C>(value))),
            Some(at) => {
                (CollectionPart::Expiring, prefix_with_deadline(at, self.bytes::<C>(value)).into())
            }
        };
        let index = |value: BufferedValue| match value.deadline {
            _ if has_scores::<C>() => {
                Some((CollectionPart::Scores, Cow::Borrowed(self.rows.text(value.text))))
            }
            Some(at) => Some((
                CollectionPart::Deadlines,
                prefix_with_deadline(at, decode_name_suffix(suffix)).into(),
            )),
            None => None,
        };
        let both = row.stored.zip(row.current);
        let keeps_part =
            both.is_some_and(|(old, new)| old.deadline.is_some() == new.deadline.is_some());
        let mut kind = WriteKind::ADD;
        match row.stored.map(primary) {
            Some((_, value)) if keeps_part => kind = WriteKind::Replace { old_length: value.len() },
            Some((part, value)) => writes.push(WriteKind::Remove, part, suffix.into(), value),
            None => {}
        }
        if let Some((part, value)) = row.current.map(primary) {
            writes.push(kind, part, suffix.into(), value);
        }
        if has_scores::<C>() || both.is_none_or(|(old, new)| old.deadline != new.deadline) {
            if let Some((part, suffix)) = row.stored.and_then(index) {
                writes.push(WriteKind::Remove, part, suffix, Cow::Borrowed(&[]));
            }
            if let Some((part, suffix)) = row.current.and_then(index) {
                writes.push(WriteKind::ADD, part, suffix, Cow::Borrowed(&[]));
            }
        }
    }

    /// Writes the changes to the blocks of the collection at `key`, updates its root record if
    /// necessary, and publishes `event`.
    pub fn write<C: Collection>(
        &self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        blocks: &Blocks,
        event: Event,
    ) -> Result<WriteOutcome, CommandError> {
        let root = blocks.root;
        let mut writes = ElementWrites::default();
        let mut growth = 0;
        let mut has_permanent_element = false;
        for (suffix, row) in self.changed_rows() {
            if decode_name_suffix(suffix).len() > MAX_ELEMENT_NAME_LENGTH {
                return Ok(WriteOutcome::NeedsRewrite);
            }
            growth += isize::from(row.current.is_some()) - isize::from(row.stored.is_some());
            has_permanent_element |= row.current.is_some_and(|value| value.deadline.is_none());
            self.add_writes::<C>(suffix, row, &mut writes);
        }
        if growth < 0 && remainder::is_bulk_removal(writes.len(), || writes.mean_element_size()) {
            let removed = growth.unsigned_abs();
            let kept = (blocks.elements::<C>(cx).stored_len()? as usize).saturating_sub(removed);
            if kept == 0 {
                // Remove only the key, and leave its elements to the background sweep.
                cx.remove_with_events(key, &[event, DEL]);
                return Ok(WriteOutcome::Written);
            }
            // A few removed hash fields say nothing about the size of the values that remain.
            let is_representative = !matches!(C::TYPE, ValueType::Hash)
                || writes.len() >= remainder::MIN_REMOVALS_FOR_REWRITE;
            if is_representative
                && remainder::is_disk_space_low(cx.data())
                && remainder::is_rewrite_cheaper_than_delete(
                    kept,
                    removed,
                    writes.mean_element_size(),
                )
            {
                return Ok(WriteOutcome::NeedsRewrite);
            }
        }
        if self.rows.len() > 1
            && root.compact.is_some_and(|it| it.encoding == CompactEncoding::ExpiringListpack)
        {
            // Fields that lose their deadlines enter the insertion order before any new fields.
            let is_expiring = |row: &Row| row.stored.and_then(|it| it.deadline) > Some(cx.now());
            let expiring = self.rows.iter().filter(|(_, row)| is_expiring(row));
            writes.move_to_front(&expiring.map(|(suffix, _)| suffix).collect());
        }
        let compact = match root.compact {
            Some(state) if state.needs_renumbering() => return Ok(WriteOutcome::NeedsRewrite),
            Some(state) => {
                next_compact_state::<C>(&mut blocks.elements::<C>(cx), state, growth, &mut writes)?
            }
            None => None,
        };
        if self.rows.len() > 1 {
            writes.sort();
        }
        if !writes.fit_into_batch(cx, key, root.id)? {
            return Ok(WriteOutcome::NeedsRewrite);
        }
        writes.apply::<C>(cx, root.id)?;

        let mut end = None;
        if !has_permanent_element {
            let mut elements = blocks.elements::<C>(cx);
            if elements.is_empty()? {
                cx.collections().remove_emptied(key, root.id, event);
                return Ok(WriteOutcome::Written);
            }
            end = elements.latest_expiry()?;
        }
        if (end, compact) == (root.end, root.compact) {
            cx.publish_element_change(key, root.id, event);
        } else {
            cx.replace_root(key, C::TYPE, CollectionRoot { end, compact, ..root }, event);
        }
        Ok(WriteOutcome::Written)
    }
}

/// Returns the compact encoding that Redis would use after `writes`, or `None` if the collection no
/// longer fits one. `growth` is the net change in the number of elements. This also assigns each
/// new element its number in the insertion order.
fn next_compact_state<C: Collection>(
    elements: &mut Elements<'_, '_, '_>,
    mut state: CompactEncodingState,
    growth: isize,
    writes: &mut ElementWrites<'_>,
) -> Result<Option<CompactEncodingState>, CommandError> {
    for write in writes.iter_mut() {
        if write.kind != WriteKind::Remove && (write.part == C::MAIN || write.part == C::LAST) {
            let Some(next) = state.state_after_insert(write.part, &write.suffix, &write.value)
            else {
                return Ok(None);
            };
            state = next;
        }
    }
    if growth > 0 {
        let capacity = CompactEncodingState::capacity(C::TYPE, state.encoding) as u64;
        let stored = elements.stored_len()?;
        let is_full = |length: u64| length + growth as u64 > capacity;
        // Expired fields do not count towards the capacity. They stay in the store until they are
        // swept, however, and must not let a compact hash grow without bound.
        if is_full(stored) && (stored > 4 * capacity || is_full(elements.len()?)) {
            return Ok(None);
        }
    }
    if state.tracks_insertion_order(C::TYPE) {
        for write in writes.iter_mut() {
            if write.kind == WriteKind::ADD && write.part == CollectionPart::Names {
                state.last = InsertionOrder(state.last.0.saturating_add(1));
                write.kind = WriteKind::Add(state.last);
            }
        }
    }
    Ok(Some(state))
}
