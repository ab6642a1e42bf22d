//! Prefetches the elements named by pipelined requests into the CPU cache.
//!
//! An element lookup stalls on memory twice, once for the index leaf and once for the record.
//! Prefetching overlaps the stalls of several requests. It is purely an optimization and never
//! affects a reply.

use aryavarth::{EntryRef, Reader};
use aryavarth_types::elements::{CollectionId, CollectionPart};

use crate::handles::access::DataAccess;

/// Maximum length of an element name to prefetch. Hashing a longer name costs more than the cache
/// miss.
const LONGEST_NAME: usize = 256;
/// Maximum length of a record that is read while prefetching. Prefetching needs only the root
/// record of a large collection, which is short. A longer record would be of no use, and the client
/// may not even have permission to read it.
const LONGEST_ROOT: u64 = 512;

/// Minimum number of element records for prefetching to pay off. A smaller index already fits into
/// the CPU cache.
const FEWEST_RECORDS: u64 = 1 << 16;

/// Prefetches elements, given as pairs of a collection's key and an element name.
pub fn prefetch_elements<'a>(
    access: &mut DataAccess<'_>,
    named: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) {
    if access.data().databases.elements_keyspace().len() < FEWEST_RECORDS {
        return;
    }
    let mut last: Option<(&[u8], Option<CollectionId>)> = None;
    let mut starts = [Default::default(); Reader::MAX_PREFETCH];
    let mut count = 0;
    for (key, name) in named.filter(|(_, name)| name.len() <= LONGEST_NAME).take(starts.len()) {
        let id = match last {
            Some((known, id)) if known == key => id,
            _ if !access.reader().has_small_inline_value(key, LONGEST_ROOT) => None,
            _ => access.reader().read(key, collection_of).ok().flatten().flatten(),
        };
        last = Some((key, id));
        let Some(id) = id else { continue };
        starts[count] = id.named_element_key_prefix(CollectionPart::Names, name);
        count += 1;
    }
    if count > 1 {
        access.prefetch_element_records(starts[..count].iter().map(|start| &start[..]));
    }
}

fn collection_of(entry: EntryRef<'_>) -> Option<CollectionId> {
    CollectionId::from_record(entry.tag, entry.value)
}
