//! Loads the elements that the requests of a pipeline name into the CPU cache.
//!
//! A search for an element waits for memory twice: for a leaf of the tree, and for the record. Here
//! the searches of several requests wait at the same time. No reply depends on this.

use aryavarth::{EntryRef, Reader};
use aryavarth_types::elements::{CollectionId, Part};

use crate::handles::access::DataAccess;

/// Longer names are not prefetched: their hash takes longer than the wait.
const LONGEST_NAME: usize = 256;
/// Longer records are not read. A root is short, and the client may lack permission for the key.
const LONGEST_ROOT: u64 = 512;

/// A smaller index is in the CPU cache, so a second search would take longer than the wait.
const FEWEST_RECORDS: u64 = 1 << 16;

/// Prefetches elements, each given by the key of its collection and its name.
pub fn elements<'a>(
    access: &mut DataAccess<'_>,
    named: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) {
    if access.data.databases.elements().len() < FEWEST_RECORDS {
        return;
    }
    let mut last: Option<(&[u8], Option<CollectionId>)> = None;
    let mut starts = [Default::default(); Reader::MAX_PREFETCH];
    let mut count = 0;
    for (key, name) in named.filter(|(_, name)| name.len() <= LONGEST_NAME).take(starts.len()) {
        let id = match last {
            Some((known, id)) if known == key => id,
            _ if !access.reader.is_short(key, LONGEST_ROOT) => None,
            _ => access.reader.read(key, collection_of).ok().flatten().flatten(),
        };
        last = Some((key, id));
        let Some(id) = id else { continue };
        starts[count] = id.start_of_named_key(Part::Names, name);
        count += 1;
    }
    if count > 1 {
        access.reader.select(access.data.databases.elements());
        access.reader.prefetch(starts[..count].iter().map(|start| &start[..]));
        access.reader.select(access.keyspace);
    }
}

fn collection_of(entry: EntryRef<'_>) -> Option<CollectionId> {
    CollectionId::of_record(entry.tag, entry.value)
}
