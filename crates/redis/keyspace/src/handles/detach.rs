//! Moves a long value out of the record of its key when only the key changes.
//!
//! A new name or deadline copies the record, also to each follower. After this copy has gone into
//! elements, further names and deadlines copy only a root.

use std::sync::atomic::Ordering::Relaxed;

use aryavarth::limits::MAX_KEY_LENGTH;
use aryavarth::{UnixMillis, ValueTag};
use aryavarth_types::chunks::EXTENT;
use aryavarth_types::elements::{LONGEST_REWRITTEN, Put, Scattered};
use aryavarth_types::types::{self, Division, ValueType, is_root};

use super::collections::Collections;
use super::context::Value;
use super::division::Occasion;
use super::open_string::stage_string;
use crate::error::CommandError;

/// Of so many copies of values below an extent, one detaches its value. A root costs index memory and
/// a second read from the disk, so only keys that are copied often should get one.
const COPIES_PER_DETACHMENT: u32 = 32;

impl Collections<'_, '_, '_> {
    /// Returns the record that the caller must write to `key` next: a new root, or `value` itself.
    pub(super) fn detach(&mut self, key: &[u8], value: Value) -> Result<Value, CommandError> {
        let Value { ref bytes, tag, expires_at } = value;
        // Replicas learn of the expired fields of a small hash from its record.
        let has_field_deadlines = || !types::field_deadlines(tag, bytes, UnixMillis(0)).is_empty();
        if bytes.len() <= LONGEST_REWRITTEN || is_root(tag) || has_field_deadlines() {
            return Ok(value);
        }
        let data = self.cx.data();
        let is_its_turn = || {
            data.copied_records.fetch_add(1, Relaxed) % COPIES_PER_DETACHMENT
                == COPIES_PER_DETACHMENT - 1
        };
        if (bytes.len() < EXTENT && !is_its_turn()) || data.is_index_full() {
            return Ok(value);
        }
        self.cx.limits().check(key, bytes.len())?;
        let root = match tag {
            ValueTag::PLAIN => self.detach_string(key, bytes)?,
            _ => self.detach_elements(key, tag, bytes)?,
        };
        Ok(root.map_or(value, |root| Value { expires_at, ..root }))
    }

    fn detach_string(&mut self, key: &[u8], bytes: &[u8]) -> Result<Option<Value>, CommandError> {
        // Three more records: the root, the owner, and the removal of an old name.
        let records = bytes.len().div_ceil(EXTENT) + 3;
        let keys = 3 * MAX_KEY_LENGTH;
        let fits = self.cx.limits().has_room_for_elements(records, bytes.len() + keys)?;
        // Zeros are stored too, so that the value counts the same for `maxmemory`.
        let extents = (0..).step_by(EXTENT).zip(bytes.chunks(EXTENT));
        Ok(fits.then(|| stage_string(self.cx, key, extents)))
    }

    fn detach_elements(
        &mut self,
        key: &[u8],
        tag: ValueTag,
        bytes: &[u8],
    ) -> Result<Option<Value>, CommandError> {
        let Some(value_type) = ValueType::of(tag, bytes) else { return Ok(None) };
        let mut scatter = |put: &mut Put<'_>| {
            types::scatter(tag, bytes, put).unwrap_or(Division::new(Scattered::No, None))
        };
        self.divide(key, value_type, (bytes.len(), Occasion::Change), &mut scatter)
    }
}
