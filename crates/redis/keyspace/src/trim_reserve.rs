//! Reserves the disk space that trimming the largest collection may need.
//!
//! A trim is atomic, so its whole batch must reach the disk before any space is freed. The store's
//! ordinary reserve covers a few percent of the log, which is enough unless one collection makes up
//! a large part of the data. For such a collection, this module asks the store to reserve more:
//!
//! - A trim of a list, a stream or a JSON array writes a tombstone for each record that it removes.
//! - A trim of a sorted set also removes the members from their index by name. That index is
//!   ordered by hash, so removing a fifth of the members rewrites almost all of its blocks.
//!
//! Hashes and sets get no extra space, because no command removes a range from them.
//!
//! The cost is estimated from evenly spaced records of the keyspace that holds all elements. The
//! records of a collection are adjacent, so a large collection appears as a run of samples, and one
//! that falls between two samples is small enough for the ordinary reserve. Because the estimate
//! depends only on the store, it works in the same way on a follower and after a restart.
//!
//! ```text
//!  records   a a b b b b b b b b b b b b c d d e
//!  samples     ▲     ▲     ▲     ▲     ▲     ▲       b has about 4 × 3 records
//! ```

use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth::limits::MAX_KEY_LENGTH;
use aryavarth::{EntryRef, Keyspace, Sequence, ValueTag, with_max_record_length};
use aryavarth_base::containment::without_panic_containment;
use aryavarth_types::elements::{CollectionId, CollectionPart, ElementRef};
use parking_lot::Mutex;

use crate::Data;
use crate::batch_size::{MAX_BEFORE_LAST, MAX_CLUSTERED};

/// Number of records from which the cost of a trim is estimated.
const SAMPLES: u64 = 128;
/// The disk space needed for trimming is estimated again once the record count has changed by more
/// than `1 / CHANGE_DIVISOR` of its previous value.
const CHANGE_DIVISOR: u64 = 32;
/// The record count must change by more than this number before writers recompute the disk space
/// reserved for trimming.
const NEGLIGIBLE_RECORDS: u64 = 64;
/// Approximate size of a record's header and padding, in bytes.
const HEADER_BYTES: u64 = 40;

/// Remembers when the cost of the largest trim was last estimated, and with what result.
#[derive(Debug, Default)]
pub(crate) struct TrimReserve {
    /// The number of element records when the reserve was last updated.
    records: AtomicU64,
    /// The latest estimate in bytes, and the version of the store to which it applies.
    estimate: Mutex<Option<(u64, Sequence)>>,
}

/// Updates the reserve if the number of element records has changed noticeably. Commands and
/// followers call this as they write, because a small volume can fill up between two periodic
/// updates. It does nothing if the samples might have to be read from disk.
#[inline]
pub fn update_if_outdated(data: &Data) {
    let known = data.trim_reserve.records.load(Ordering::Relaxed);
    let change = data.databases.elements_keyspace().len().abs_diff(known);
    if change > (known / CHANGE_DIVISOR).max(NEGLIGIBLE_RECORDS)
        && !data.store.exceeds_memory_budget()
    {
        without_panic_containment(|| update(data));
    }
}

/// Adjusts the reserve to the current collections and free space. This may block on the disk.
#[cold]
pub(crate) fn update(data: &Data) {
    let Some(mut estimate) = data.trim_reserve.estimate.try_lock() else { return };
    let elements = data.databases.elements_keyspace();
    let records = elements.len();
    let known = data.trim_reserve.records.swap(records, Ordering::Relaxed);
    if records.max(known) <= NEGLIGIBLE_RECORDS && estimate.is_none() {
        return;
    }
    data.store.reserve_for_bulk_removal(|| {
        let version = data.store.last_version();
        let current = estimate.filter(|(_, at)| *at == version && known == records);
        let bytes = current.map_or_else(|| largest_trim_bytes(elements), |(bytes, _)| bytes);
        *estimate = Some((bytes, version));
        // Cap the reserve at the maximum batch size, because a trim is a single batch. In a
        // cluster, add 25%, because a leader accepts a large log entry only if the replicas have
        // that much extra space.
        match data.cluster {
            Some(_) => bytes.min(MAX_CLUSTERED) / 4 * 5,
            None => bytes.min(MAX_BEFORE_LAST),
        }
    });
}

/// Estimates the worst-case number of bytes written by trimming a single collection.
fn largest_trim_bytes(elements: &Keyspace) -> u64 {
    let records = elements.len();
    // Skip records that are unreadable or very long. The ordinary reserve covers the tombstones of
    // long records, because they are tiny in comparison.
    let sample = |number| {
        let rank = (2 * number + 1) * records / (2 * SAMPLES);
        let read = || elements.with_ordered_view(|view| view.entry_at(rank, Sample::from_record));
        with_max_record_length(2 * MAX_KEY_LENGTH, read).ok()??
    };
    let samples: Vec<Sample> = (0..SAMPLES).filter_map(sample).collect();
    let costs = samples
        .chunk_by(|one, next| one.collection == next.collection)
        .filter(|run| run.iter().any(|sample| sample.is_trimmable))
        .map(|run| run.iter().map(|sample| sample.bytes).sum::<u64>());
    costs.max().unwrap_or(0) * records / SAMPLES
}

/// What one record reveals about the cost of trimming its collection.
struct Sample {
    collection: CollectionId,
    /// Whether the record identifies its collection as a type that can be trimmed: a list, stream,
    /// sorted set or JSON document.
    is_trimmable: bool,
    /// The worst-case number of bytes that a trim writes for this record.
    bytes: u64,
}

impl Sample {
    fn from_record(EntryRef { key, value, tag, .. }: EntryRef<'_>) -> Option<Sample> {
        use CollectionPart::{Items, Names, Nodes, Scores, Stream};
        let is_in = |part| ElementRef { key, value }.belongs_to_part(part);
        let tombstone = HEADER_BYTES + key.len() as u64;
        let bytes = if is_in(Scores) {
            // Reserve nothing for these records. The more of them a trim removes, the fewer members
            // remain to be rewritten in the by-name index. The space reserved for that index
            // therefore also covers their tombstones.
            0
        } else if is_in(Names) && tag == ValueTag::BLOCK {
            // Count only 7/8 of the block as rewritten, because a trim that touches nearly every
            // block removes at least an eighth of the members.
            tombstone + value.len() as u64 * 7 / 8
        } else {
            tombstone
        };
        Some(Sample {
            collection: CollectionId::from_element_key(key)?,
            is_trimmable: [Items, Stream, Scores, Nodes].into_iter().any(is_in),
            bytes,
        })
    }
}
