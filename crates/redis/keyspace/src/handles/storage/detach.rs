//! Moves a long value out of its key's record when only the key's name or deadline changes.
//!
//! Normally, such a change rewrites the whole record and replicates it to every follower. Once the
//! value has been moved into separate element records, further changes rewrite only the key's small
//! metadata record.

use std::sync::atomic::Ordering::Relaxed;

use aryavarth::limits::MAX_KEY_LENGTH;
use aryavarth::{UnixMillis, ValueTag};
use aryavarth_types::chunks::EXTENT;
use aryavarth_types::elements::{ElementSink, ElementSplitStatus, MAX_UNSPLIT_LENGTH};
use aryavarth_types::types::{self, ValueSplitOutcome, ValueType, is_root};

use super::collections::Collections;
use super::split::WriteReason;
use crate::error::CommandError;
use crate::handles::context::Value;
use crate::handles::types::open_string::stage_string;

/// Only one in this many copies of a medium-sized value causes the value to be moved into separate
/// records. Separate records cost index memory and an extra disk read, so they pay off only for
/// frequently copied keys.
const COPIES_PER_DETACHMENT: u32 = 32;

impl Collections<'_, '_, '_> {
    /// Moves a long value into separate element records if that is worthwhile. Returns what the
    /// caller must write to `key` next: either a small record that points to the elements, or
    /// `value` itself.
    pub(in crate::handles) fn move_to_element_records(
        &mut self,
        key: &[u8],
        value: Value,
    ) -> Result<Value, CommandError> {
        let Value { ref bytes, tag, expires_at } = value;
        // Keep a small hash in a single record if it has expiring fields, because that record is
        // needed to tell replicas which fields have expired.
        let has_field_deadlines = || !types::field_deadlines(tag, bytes, UnixMillis(0)).is_empty();
        if bytes.len() <= MAX_UNSPLIT_LENGTH || is_root(tag) || has_field_deadlines() {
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
        self.cx.batch_limits().check_write(key, bytes.len())?;
        let root = match tag {
            ValueTag::PLAIN => self.detach_string(key, bytes)?,
            _ => self.detach_elements(key, tag, bytes)?,
        };
        Ok(root.map_or(value, |root| Value { expires_at, ..root }))
    }

    fn detach_string(&mut self, key: &[u8], bytes: &[u8]) -> Result<Option<Value>, CommandError> {
        // Allow for three more records: the new key, a back-reference from the elements to that
        // key, and the removal of the old key.
        let records = bytes.len().div_ceil(EXTENT) + 3;
        let keys = 3 * MAX_KEY_LENGTH;
        let fits = self.cx.batch_limits().has_room_for_elements(records, bytes.len() + keys)?;
        // Store all-zero extents too, so that the value's size for `maxmemory` does not change.
        let extents = (0..).step_by(EXTENT).zip(bytes.chunks(EXTENT));
        Ok(fits.then(|| stage_string(self.cx, key, extents)))
    }

    fn detach_elements(
        &mut self,
        key: &[u8],
        tag: ValueTag,
        bytes: &[u8],
    ) -> Result<Option<Value>, CommandError> {
        let Some(value_type) = ValueType::from_record(tag, bytes) else { return Ok(None) };
        let mut scatter = |put: &mut ElementSink<'_>| {
            types::split_into_elements(tag, bytes, put)
                .unwrap_or(ValueSplitOutcome::new(ElementSplitStatus::No, None))
        };
        self.split_value(key, value_type, (bytes.len(), WriteReason::Change), &mut scatter)
    }
}
