//! Lists the record locations of a keyspace in a snapshot, for use by exports.

use std::collections::{BTreeSet, HashSet};

use super::{IndexSnapshot, KeyspaceSnapshot, Snapshot};
use crate::error::{Error, Result};
use crate::ids::Location;
use crate::index::{Index, TableNumber};
use crate::keyspaces::key_index::KeyIndex;
use crate::reclaim::pin;
use crate::store::Keyspace;

impl Snapshot {
    /// Returns the record locations of all keys in `keyspace`, including expired keys, in no
    /// particular order. Also returns an error for each changed key that cannot be read.
    pub(in crate::store) fn locations(
        &self,
        keyspace: &Keyspace,
    ) -> Result<(Vec<Location>, Vec<Error>)> {
        let Some(former) = self.find(keyspace)? else { return Ok(Default::default()) };
        let mut locations = Vec::with_capacity(former.len as usize);
        let mut failed = Vec::new();
        failed.extend(self.verify_displaced(former).err());
        match (&former.version, &former.state.index) {
            (IndexSnapshot::Ordered(kept), KeyIndex::Ordered(tree)) => {
                locations.extend(tree.view_retained_version(kept, &pin()).cursor_at_rank(0));
            }
            (IndexSnapshot::Hashed(start), KeyIndex::Hashed(index)) => {
                for table in index.tables() {
                    self.collect_table_locations(
                        former,
                        (index, *start),
                        table,
                        &mut locations,
                        &mut failed,
                    );
                }
            }
            _ => {}
        }
        self.check_still_valid()?;
        Ok((locations, failed))
    }

    /// Appends to `locations` the locations of all records that a hash table referred to just
    /// before change number `start`.
    pub(super) fn collect_table_locations(
        &self,
        former: &KeyspaceSnapshot,
        (index, start): (&Index, u64),
        table: TableNumber,
        locations: &mut Vec<Location>,
        failed: &mut Vec<Error>,
    ) {
        let (entries, changes) = index.entries_at_snapshot(start, table);
        if changes.is_empty() {
            return locations.extend(entries.iter().map(|entry| entry.location()));
        }
        let tags: HashSet<_> = changes.iter().map(|(hash, _)| hash.tag()).collect();
        let (newer, unchanged): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|entry| tags.contains(&entry.tag()));
        locations.extend(unchanged.into_iter().map(|entry| entry.location()));
        let newer = newer.into_iter().map(|entry| entry.location());
        let records = newer.chain(changes.into_iter().map(|(_, record)| record));
        let former = records.filter_map(|record| {
            self.former_record(former, record).map_err(|error| failed.push(error)).ok()?
        });
        locations.extend(former.collect::<BTreeSet<Location>>());
    }

    /// Reads the key stored at `record`, and returns the location that this key had when the
    /// snapshot was taken.
    fn former_record(
        &self,
        former: &KeyspaceSnapshot,
        record: Location,
    ) -> Result<Option<Location>> {
        let guard = pin();
        self.check_still_valid()?;
        let segment = self.contents().segment(record, &guard);
        let key = segment.with_record(&guard, record.offset(), |_, record| record.key.to_vec());
        self.locate(former, &key?, &guard)
    }
}
