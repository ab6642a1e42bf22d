//! Lists the records of a key range from the index, without reading their elements.

use aryavarth::RangeEnd;

use super::{ElementBlockReader, ElementKeyRange, Record, Result};

impl ElementBlockReader<'_> {
    /// Returns the key and element count of each record that starts within a range. `most` limits
    /// the number of records. The last record may also hold elements beyond the end of the range.
    pub fn record_keys(
        &self,
        keys: ElementKeyRange<'_>,
        most: usize,
    ) -> Result<Vec<(Vec<u8>, u64)>> {
        let describe = |record: Record<'_>| {
            let key = match &record {
                Record::Changed(changed) => changed.key.to_vec(),
                Record::Stored(stored) => self.view.with_key(stored, <[u8]>::to_vec)?,
            };
            Ok((key, record.elements()))
        };
        let records = self.records_in_range(keys, RangeEnd::Start)?.filter_map(Result::transpose);
        records.take(most).map(|record| record.and_then(describe)).collect()
    }
}
