//! Finds the keys that a search index covers by scanning the store. This is needed when an index
//! was emptied for lack of memory, and is then dropped together with its documents.

use std::collections::BTreeSet;

use aryavarth::ScanPosition;
use aryavarth_query::{FieldSelection, SearchBudget, SlotCoverage};
use aryavarth_topology::Slot;

use crate::changes::{Key, scan_next_batch, schema_covers_key};
use crate::error::Result;
use crate::live::LiveIndex;
use crate::supervisor::IndexingContext;

/// Scans the store for all keys that the index would contain. `memory` limits the size of the
/// result.
pub(crate) fn scan_keys(
    live: &LiveIndex,
    part: SlotCoverage<'_>,
    supervisor: &dyn IndexingContext<'_>,
    memory: &dyn SearchBudget,
) -> Result<Vec<Vec<u8>>> {
    let schema = &live.schema;
    let names = live.schema.required_fields();
    let is_asked = |key: &Key| match part {
        SlotCoverage::Whole => schema_covers_key(schema, key),
        SlotCoverage::Slots(accepts) => {
            schema_covers_key(schema, key) && accepts(Slot::for_key(key).number())
        }
    };
    let mut keys = BTreeSet::new();
    let mut next = Some(ScanPosition::START);
    while let Some(position) = next {
        supervisor.check()?;
        let mut found = Vec::new();
        next = scan_next_batch(supervisor.keyspace(), position, &mut found)?;
        let moment = supervisor.moment()?;
        if next.is_none() {
            found.extend(
                moment.uncommitted_keys(schema)?.into_iter().map(|key| (key, schema.source)),
            );
        }
        for key in found.into_iter().map(|(key, _)| key).filter(is_asked) {
            supervisor.check()?;
            memory.reserve(0)?;

            let of_key = live.usage.start_key_memory_meter(supervisor.memory_limit());
            let wanted = FieldSelection::Fields(&names);
            let stored = moment.read_document(
                &key,
                schema.source,
                wanted,
                &mut of_key.copy_budget_checker(),
            )?;
            let is_indexed =
                || stored.is_some_and(|stored| schema.accepts_document(&key, stored, &of_key));
            if aryavarth_base::containment::contain_panic("a key of a dropped index", is_indexed)
                == Ok(true)
            {
                keys.insert(key);
            }
        }
    }
    Ok(keys.into_iter().map(Vec::from).collect())
}
