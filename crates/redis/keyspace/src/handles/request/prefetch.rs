//! Prefetches the elements named by pipelined requests, into the CPU cache or from the disk.
//!
//! An element lookup stalls on memory twice, once for the index leaf and once for the record.
//! Prefetching overlaps the stalls of several requests. It is purely an optimization and never
//! affects a reply.

use aryavarth::{DiskWaitPolicy, EntryRef, Reader};
use aryavarth_types::elements::{CollectionId, CollectionPart};

use crate::blocks::CommittedElements;
use crate::handles::access::DataAccess;

/// Maximum length of an element name to prefetch. Hashing a longer name costs more than the cache
/// miss.
const LONGEST_NAME: usize = 256;
/// Maximum length of a record that is read while prefetching. Prefetching needs only the root
/// record of a large collection, which is short. A longer record would be of no use, and the client
/// may not even have permission to read it.
const LONGEST_ROOT: u64 = 512;
/// Maximum length of a record that is searched for an element while prefetching. Any block fits.
const LONGEST_RECORD: usize = 1024;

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
            _ => find_collection(access.reader(), key),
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

/// Records a cache miss for each element that is not in memory, so that one fetch reads them all
/// concurrently. The elements are given as pairs of a collection's key and an element name.
#[cold]
pub fn queue_element_fetches<'a>(
    access: &DataAccess<'_>,
    named: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) {
    let waiting = DiskWaitPolicy::Refused;
    let keyspace = access.data().databases.elements_keyspace();
    let elements = CommittedElements { keyspace, snapshot: None, waiting, longest: LONGEST_RECORD };
    for (key, name) in named.filter(|(_, name)| name.len() <= LONGEST_NAME) {
        if let Some(id) = waiting.run_with_policy(|| find_collection(access.reader(), key)) {
            let element = id.named_element_key(CollectionPart::Names, name);
            // Errors are ignored, because the request itself will report them.
            let _ = elements.read(None, |blocks| blocks.get(&element, &mut |_| ()));
        }
    }
}

/// Returns the ID of the large collection at `key`, if there is one and its root can be read.
#[inline]
fn find_collection(reader: &Reader<'_>, key: &[u8]) -> Option<CollectionId> {
    if !reader.has_small_inline_value(key, LONGEST_ROOT) {
        return None;
    }
    reader.read(key, collection_of).ok().flatten().flatten()
}

fn collection_of(entry: EntryRef<'_>) -> Option<CollectionId> {
    CollectionId::from_record(entry.tag, entry.value)
}
