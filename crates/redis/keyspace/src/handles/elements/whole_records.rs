//! Removes the bulk of a long range of elements with one tombstone for each record, without reading
//! the elements. The caller removes the few elements at the edges of the range individually.
//!
//! ```text
//!  blocks   a b c │ d e f │ g h i │ j k l
//!  range        └───────────────────┘        two whole records, and the elements c and j
//! ```

use std::ops::Range;

use aryavarth_types::elements::CollectionPart;

use super::Elements;
use crate::batch_size::MAX_BEFORE_LAST;
use crate::error::{CommandError, CommandResult};
use crate::handles::batch_limits::ELEMENT_OVERHEAD;

/// Minimum number of elements for which searching for whole records is worthwhile.
const MIN_ELEMENTS: usize = 128;
/// Number of records to list before checking again that the command is within its memory budget and
/// that its client is still connected.
const RECORDS_PER_STEP: usize = 1024;
/// Maximum number of records to select for removal. One batch cannot hold more tombstones than
/// this.
const MAX_RECORDS: usize = (MAX_BEFORE_LAST / ELEMENT_OVERHEAD) as usize;

/// A run of adjacent records that can be deleted outright, because all of their elements are being
/// removed.
pub struct WholeRecords {
    part: CollectionPart,
    keys: Vec<Vec<u8>>,
    elements: usize,
}

impl WholeRecords {
    pub fn element_count(&self) -> usize {
        self.elements
    }

    pub fn record_count(&self) -> usize {
        self.keys.len()
    }
}

impl Elements<'_, '_, '_> {
    /// Finds the records in `part` that lie entirely within the range `ranks`, which must be in
    /// bounds. The search is best-effort: it may miss some records, and it is skipped for short
    /// ranges.
    pub fn find_whole_records(
        &mut self,
        part: CollectionPart,
        ranks: Range<usize>,
    ) -> Result<WholeRecords, CommandError> {
        let mut found = WholeRecords { part, keys: Vec::new(), elements: 0 };
        if ranks.len() < MIN_ELEMENTS {
            return Ok(found);
        }
        self.cx.work_budget().declare_element_reads(ranks.len() as u64)?;
        let id = self.id;
        let mut from = id.element_key(part, &self.key_suffix_at_rank(part, ranks.start)?);
        let to = id.element_key(part, &self.key_suffix_at_rank(part, ranks.end - 1)?);
        while found.keys.len() < MAX_RECORDS {
            let mut records =
                self.in_blocks(|it| it.record_keys((&from, &to), RECORDS_PER_STEP))?;
            // Leave out the last record, because it may extend past the end of the range.
            let Some((last, _)) = records.pop().filter(|_| !records.is_empty()) else { break };
            self.cx.work_budget().record_element_reads(records.len())?;
            from = last;
            for (key, elements) in records {
                found.keys.push(key);
                found.elements += elements as usize;
            }
        }
        Ok(found)
    }

    /// Deletes `records` from the collection. The caller must not change any element between
    /// finding the records and deleting them, because such a change can merge or split blocks.
    pub fn remove_whole_records(&mut self, records: &WholeRecords) -> CommandResult {
        if records.keys.is_empty() {
            return Ok(());
        }
        // Read the summary before staging the removals. A summary computed afterwards would already
        // reflect them, so they would be subtracted twice.
        let mut summary = self.summary()?;
        self.cx.work_budget().mark_not_restartable();
        let state = self.cx.access.lock_queue(self.cx.call.queue_id);
        records.keys.iter().for_each(|key| state.stage_element(key, None));
        if records.part == self.parts.main {
            summary.count = summary.count.saturating_sub(records.elements as u64);
        }
        let batch = state.open_batch_id();
        summary.batch = Some(batch);
        state.cache_summary(self.id, summary);
        self.cx.add_commit_dependency(batch);
        Ok(())
    }
}
