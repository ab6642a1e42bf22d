//! Cleans up the pending entries left behind by deleted groups and consumers of large streams.
//!
//! ```text
//!  XGROUP DESTROY s g ─▶ removes the group and writes a marker that flags its pending list
//!  sweep              ─▶ removes the entries in that pending list, and then the marker
//! ```
//!
//! Commands ignore these entries, and never add new ones to a list that is marked as removed.

use std::ops::Range;

use aryavarth_types::elements::{CollectionId, CollectionPart, suffix};
use aryavarth_types::stream::{ElementKey, REMOVED_LIST_KEYS};

use super::elements;
use crate::Data;
use crate::bookkeeping::BookkeepingBatch;
use crate::error::CommandError;
use crate::sweep::{batch_limit, lock_collection_queue};

/// Removes a batch of pending entries left behind by a stream's deleted groups and consumers.
///
/// One batch can cover many short pending lists. If each list needed its own batch, clients could
/// delete groups faster than the sweep cleans them up, and the sweep would never reach the next
/// collection.
pub(super) fn sweep_pending_entries(
    data: &Data,
    id: CollectionId,
) -> Result<Option<BookkeepingBatch>, CommandError> {
    let (from, to) = REMOVED_LIST_KEYS;
    let limit = batch_limit(data, id);
    let mut keys = Vec::new();
    for removed in elements::keys_in_range(data, &keys_between(id, from, to), limit)?.0 {
        let Some(ElementKey::Removed(list)) = ElementKey::parse(suffix(&removed)) else { break };
        let (from, to) = list.key_range();
        let (entries, has_more) =
            elements::keys_in_range(data, &keys_between(id, &from, &to), limit - keys.len())?;
        // Keep the marker that flags the pending list as removed until all of the list's entries
        // have been deleted.
        keys.extend(entries.into_iter().chain((!has_more).then_some(removed)));
        if keys.len() >= limit {
            break;
        }
    }
    if keys.is_empty() {
        return Ok(None);
    }
    let Some(state) = lock_collection_queue(data, id) else { return Ok(None) };
    elements::remove(data, state, (id, &keys), |state| {
        // Invalidate the cached element count.
        state.close_collection(id);
        Ok(())
    })
}

/// Returns the range of a stream's element keys whose suffixes are in `from..to`.
fn keys_between(id: CollectionId, from: &[u8], to: &[u8]) -> Range<Vec<u8>> {
    id.element_key(CollectionPart::Stream, from)..id.element_key(CollectionPart::Stream, to)
}

#[cfg(test)]
mod tests {

    use aryavarth_topology::Slot;
    use aryavarth_types::stream::{PendingList, StreamId};

    use super::*;
    use crate::sweep::MAX_REMOVALS_PER_BATCH;
    use crate::testing::{RejectingLog, new_test_dataset};

    /// Number of single-entry pending lists in the test.
    const SHORT: u64 = 100;

    #[test]
    fn a_batch_removes_many_short_lists_or_a_part_of_a_long_one() {
        let data = new_test_dataset(RejectingLog::new).0;
        let id = CollectionId::new(Slot::for_key(b"s"), 1);
        let elements = data.databases.elements_keyspace();
        let add = |key: ElementKey<'_>| {
            elements.set(id.element_key(CollectionPart::Stream, &key.key_suffix()), "").unwrap();
        };
        for generation in 0..=SHORT {
            let list = PendingList { group: b"g", generation };
            let entries = if generation < SHORT { 1 } else { MAX_REMOVALS_PER_BATCH as u64 };
            (0..entries).for_each(|n| add(ElementKey::Pending(list, StreamId::new(n, 0))));
            add(ElementKey::Removed(list));
        }
        let current = PendingList { group: b"g", generation: SHORT + 1 };
        add(ElementKey::Pending(current, StreamId::MIN));
        // Removing the short pending lists uses up part of the first batch, so some entries of the
        // long list are left for the second batch.
        for remaining in [2 * SHORT + 2, 1] {
            assert!(sweep_pending_entries(&data, id).unwrap().is_some());
            assert_eq!(elements.len(), remaining);
        }
        assert_eq!(sweep_pending_entries(&data, id).unwrap(), None);
    }
}
