//! Writes whole values by elements: a root, and a record for each element.
//!
//! ```text
//!  open batch: elements ─ full ─▶ proposed │ elements ─ full ─▶ proposed │ elements, root ─▶ …
//!                                                                                    ▲
//!                                            from here on, commands see the collection
//! ```
//!
//! The root is in the last batch, so the collection appears at once. The queue remains locked until
//! then. If a batch fails, the log accepts none that follow, and the elements are removed like those of
//! a deleted collection.
//!
//! In a transaction, and after the command has written something else, all effects must be in one batch.
//! If they do not fit, the collection remains one record.

use aryavarth::ValueTag;
use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_topology::Slot;
use aryavarth_values::chunks;
use aryavarth_values::elements::{CollectionId, Part, Put, Scattered};
use aryavarth_values::types::{self, Division, ValueType, is_root};

use super::batch_limits::ELEMENT_OVERHEAD;
use super::changes::Change;
use super::collections::{Collections, MALFORMED};
use super::context::{Mode, Value};
use super::elements::Elements;
use super::write::Event;
use crate::error::{CommandError, CommandResult};
use crate::random::random;

/// Maximum size of a collection that always remains one record, in bytes. A disk writes at least as
/// much for any change.
const SMALL: usize = 4 << 10;
/// Maximum size of the records for all elements of a value, in bytes, if one batch contains them.
const MAX_TOGETHER: u64 = 48 << 20;
/// Number of elements, and their bytes, after which a batch is proposed.
const MAX_PORTION: usize = 8192;
const MAX_PORTION_BYTES: u64 = 4 << 20;

impl Collections<'_, '_, '_> {
    /// Writes a value of any type that another key had, or another program has sent. A large one is
    /// stored by elements.
    pub(super) fn put_whole(&mut self, key: &[u8], value: &Value, event: Event) -> CommandResult {
        let Value { bytes, tag, expires_at } = value;
        let Some(value_type) = ValueType::of(*tag, bytes).filter(|_| !is_root(*tag)) else {
            return self.cx.put(key, value, &[event]);
        };
        let scatter = |put: &mut Put<'_>| match *tag {
            ValueTag::PLAIN if !chunks::is_sparse(bytes) => None,
            ValueTag::PLAIN => {
                let pages = chunks::cut(bytes, chunks::PAGE);
                pages.for_each(|(at, chunk)| put(Part::Chunks, &chunks::suffix(at), chunk));
                Some(Division::new(Scattered::Yes, None))
            }
            tag => types::scatter(tag, bytes, put),
        };
        let mut scatter =
            |put: &mut Put<'_>| scatter(put).unwrap_or(Division::new(Scattered::No, None));
        match self.divide(key, value_type, bytes.len(), &mut scatter)? {
            Some(root) => Change::whole(self.cx, key, value.effect()).write(self.cx, |cx| {
                cx.put(key, &Value { expires_at: *expires_at, ..root }, &[event])
            }),
            None => self.cx.put(key, value, &[event]),
        }
    }

    /// Writes the elements of a value of `length` bytes. Returns the root, which the caller must write
    /// next, or `None` if the value must remain one record.
    pub(in crate::handles) fn divide(
        &mut self,
        key: &[u8],
        value_type: ValueType,
        length: usize,
        scatter: &mut dyn FnMut(&mut Put<'_>) -> Division,
    ) -> Result<Option<Value>, CommandError> {
        let left = self.cx.limits().left_to_write(key, length);
        if !(SMALL..=MAX_VALUE_LENGTH).contains(&length) {
            return Ok(None);
        }
        let id = CollectionId::new(Slot::of(key), random());
        self.cx.limits().check(key, id.root().len())?;
        self.cx.charge_write(length)?;
        let division = match self.may_write_ahead() {
            true => {
                let (mut outcome, mut bytes) = (Ok(()), 0);
                let division = scatter(&mut |part, suffix, value| {
                    if outcome.is_ok() {
                        bytes += suffix.len() + value.len() + ELEMENT_OVERHEAD as usize;
                        outcome = self
                            .cx
                            .charge_write(bytes)
                            .and_then(|()| self.cx.limits().check_element(value.len()))
                            .and_then(|()| self.write_ahead(&id.key(part, suffix), value));
                    }
                });
                outcome?;
                division
            }
            false => {
                // Two more records: the root and the owner.
                let mut bytes = 2 * (key.len() as u64 + ELEMENT_OVERHEAD);
                let mut elements = Vec::new();
                let division = scatter(&mut |part, suffix, value| {
                    bytes += (suffix.len() + value.len()) as u64 + ELEMENT_OVERHEAD;
                    if bytes <= MAX_TOGETHER {
                        elements.push((id.key(part, suffix), value.to_vec()));
                    }
                });
                if bytes > MAX_TOGETHER || !self.cx.limits().has_room(bytes + left, 0, 0) {
                    return Ok(None);
                }
                self.cx.work().note_write();
                let state = self.cx.queue();
                for (key, value) in &elements {
                    // The collection is new, and so are its elements.
                    state.change_element(key, Some(value), Some(false));
                }
                division
            }
        };
        if division.scattered == Scattered::No {
            return Ok(None);
        }
        Ok(Some(Value { bytes: division.root(id), tag: value_type.root_tag(), expires_at: None }))
    }

    /// Whether the elements of a new collection may be in earlier batches than its root.
    fn may_write_ahead(&self) -> bool {
        self.cx.mode == Mode::Single && !self.cx.access.has_written
    }

    /// Adds an element of a collection whose root is not written yet. Proposes the open batch if that
    /// is large.
    pub(in crate::handles) fn write_ahead(&mut self, key: &[u8], value: &[u8]) -> CommandResult {
        self.cx.work().note_write();
        let state = self.cx.queue();
        state.change_element(key, Some(value), Some(false));
        let (records, bytes) = state.gathered();
        if self.may_write_ahead() && (records >= MAX_PORTION || bytes >= MAX_PORTION_BYTES) {
            self.cx.limits().make_room()?;
        }
        Ok(())
    }

    /// The value of `from`, which was just read, as it is written to `to`. The elements of a large
    /// collection are copied, so a string with few chunks keeps few. The caller must write the value
    /// next. `None` if there is no value any more.
    pub(crate) fn copy_of(
        &mut self,
        from: &[u8],
        value: Value,
        to: &[u8],
    ) -> Result<Option<Value>, CommandError> {
        if !is_root(value.tag) {
            return Ok(Some(value));
        }
        let value = self.lock_root(from, value)?;
        let Some(root) = value.as_ref().filter(|value| is_root(value.tag)) else {
            return Ok(value);
        };
        let (source, copy) = (
            CollectionId::of_root(&root.bytes).ok_or(MALFORMED)?,
            CollectionId::new(Slot::of(to), random()),
        );
        self.cx.limits().check(to, root.bytes.len())?;
        if !self.may_write_ahead() {
            let (elements, bytes) = Elements::in_all_parts(self.cx, source).size()?;
            if bytes > MAX_TOGETHER
                || !self.cx.limits().has_room_for_elements(elements + 2, bytes as usize)?
            {
                return self.whole_value(from);
            }
        }
        Elements::in_all_parts(self.cx, source).copy_to(copy)?;
        Ok(Some(Value { bytes: copy.root_like(&root.bytes), ..*root }))
    }
}
