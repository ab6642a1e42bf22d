//! A list of writes to the elements of a large collection, which is checked against the limits of a
//! batch as a whole before any of them is applied.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeSet;

use aryavarth_types::blocks::InsertionOrder;
use aryavarth_types::elements::{CollectionId, CollectionPart};
use aryavarth_types::types::Collection;
use smallvec::SmallVec;

use super::remainder::ElementSize;
use crate::Context;
use crate::blocks::ElementUpdate;
use crate::error::{CommandError, CommandResult};
use crate::handles::batch_limits::ELEMENT_OVERHEAD;
use crate::handles::elements::Elements;

/// Maximum number of elements to remove in one step. This bounds the memory for the temporary list
/// of their keys.
const REMOVALS_PER_STEP: usize = 16 * 1024;

/// Whether a write adds, replaces or removes an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::handles) enum WriteKind {
    Add(InsertionOrder),
    /// Replaces a value of `old_length` bytes.
    Replace {
        old_length: usize,
    },
    Remove,
}

impl WriteKind {
    /// Adds an element without recording its insertion order.
    pub const ADD: WriteKind = WriteKind::Add(InsertionOrder::NONE);
}

pub(in crate::handles) struct ElementWrite<'w> {
    pub kind: WriteKind,
    pub part: CollectionPart,
    pub suffix: Cow<'w, [u8]>,
    /// The element's new value. For a removal, this is the old value, whose length indicates
    /// whether the element is stored in a block.
    pub value: Cow<'w, [u8]>,
}

/// The element writes that one command makes to one collection. The list does not allocate if only
/// one element changes.
#[derive(Default)]
pub(in crate::handles) struct ElementWrites<'w> {
    writes: SmallVec<[ElementWrite<'w>; 3]>,
    bytes: usize,
}

impl<'w> ElementWrites<'w> {
    #[inline]
    pub fn push(
        &mut self,
        kind: WriteKind,
        part: CollectionPart,
        suffix: Cow<'w, [u8]>,
        value: Cow<'w, [u8]>,
    ) {
        self.bytes += suffix.len() + if kind == WriteKind::Remove { 0 } else { value.len() };
        self.writes.push(ElementWrite { kind, part, suffix, value });
    }

    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns the total length of the key suffixes and the new values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Estimates how many bytes the writes will take up in a batch, including record overhead.
    pub fn estimated_write_bytes(&self) -> usize {
        self.bytes + (self.len() + 2) * ELEMENT_OVERHEAD as usize
    }

    /// Returns the net number of elements that the writes remove, or 0 if the collection does not
    /// shrink.
    pub fn net_removals(&self) -> usize {
        let removed = self.writes.iter().filter(|it| it.kind == WriteKind::Remove).count();
        let added = self.writes.iter().filter(|it| matches!(it.kind, WriteKind::Add(_))).count();
        removed.saturating_sub(added)
    }

    /// Returns the mean size of the affected elements.
    pub(in crate::handles) fn mean_element_size(&self) -> ElementSize {
        let total: usize = self.writes.iter().map(|it| it.suffix.len() + it.value.len()).sum();
        let names: usize = self.writes.iter().map(|it| it.suffix.len()).sum();
        let count = self.len().max(1);
        ElementSize { total: total / count, name: names / count }
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut ElementWrite<'w>> {
        self.writes.iter_mut()
    }

    /// Moves the writes with the given key suffixes to the front, in key order. The other writes
    /// keep their relative order.
    pub fn move_to_front(&mut self, suffixes: &BTreeSet<&[u8]>) {
        self.writes.sort_by_cached_key(|write| {
            let suffix = suffixes.get(&*write.suffix).copied();
            (suffix.is_none(), suffix)
        });
    }

    /// Sorts the writes into key order, so that those to the same block are consecutive.
    pub fn sort(&mut self) {
        // Move the later parts to the back without reordering them. After a range has been removed
        // from a sorted set, they are in order already, so only the names take time to sort.
        let writes = self.writes.as_mut_slice();
        let mut boundary = writes.len();
        for index in (0..writes.len()).rev() {
            if writes[index].part > CollectionPart::Names {
                boundary -= 1;
                writes.swap(index, boundary);
            }
        }
        let (names, others) = writes.split_at_mut(boundary);
        for group in [names, others] {
            group.sort_unstable_by(|one, other| {
                one.part.cmp(&other.part).then_with(|| compare_suffixes(&one.suffix, &other.suffix))
            });
        }
    }

    /// Returns whether these writes fit into one batch. `key` and `id` identify the collection. A
    /// long list of writes must be sorted by key first, so that the number of affected blocks can
    /// be estimated.
    pub fn fit_into_batch(
        &self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        id: CollectionId,
    ) -> Result<bool, CommandError> {
        if self.writes.is_empty() {
            return Ok(true);
        }
        // Allow for the root and owner records too, both of which contain the key.
        let mut bytes = self.bytes + 2 * key.len();
        for part in self.writes.chunk_by(|one, next| one.part == next.part) {
            let changed = part.iter().map(|it| match it.kind {
                // A replacement rewrites a block if either the old or the new value is short enough
                // to be stored in one. The estimate depends only on the length of the value.
                WriteKind::Replace { old_length } => {
                    (&*it.suffix, &it.value[..old_length.min(it.value.len())])
                }
                WriteKind::Add(_) | WriteKind::Remove => (&*it.suffix, &*it.value),
            });
            bytes +=
                Elements::open_all_parts(cx, id).estimate_block_bytes(part[0].part, changed)?;
        }
        cx.batch_limits().has_room_for_elements(self.len() + 2, bytes)
    }

    /// Stages the writes in the open batch. The caller must have checked that they fit.
    pub fn apply<C: Collection>(
        &self,
        cx: &mut Context<'_, '_>,
        id: CollectionId,
    ) -> CommandResult {
        if self.writes.is_empty() {
            return Ok(());
        }
        cx.work_budget().declare_bytes_to_copy(self.bytes)?;
        let mut elements = Elements::open::<C>(cx, id);
        // Group consecutive removals from the same part of the collection, so that they are applied
        // together. All other writes are applied individually.
        let runs = self.writes.chunk_by(|one, next| {
            one.part == next.part && one.kind == WriteKind::Remove && next.kind == WriteKind::Remove
        });
        for run in runs {
            let [ElementWrite { kind, part, suffix, value }] = run else {
                for removals in run.chunks(REMOVALS_PER_STEP) {
                    let suffixes: Vec<&[u8]> = removals.iter().map(|it| &*it.suffix).collect();
                    elements.remove_many(run[0].part, &suffixes)?;
                }
                continue;
            };
            let update = match kind {
                WriteKind::Add(order) => ElementUpdate::Add(value, *order),
                WriteKind::Replace { .. } => ElementUpdate::Replace(value),
                WriteKind::Remove => ElementUpdate::Remove,
            };
            elements.change(*part, suffix, update)?;
        }
        Ok(())
    }
}

/// Compares key suffixes bytewise. The leading hash or score usually decides the result, and is
/// faster to compare as an integer.
#[inline]
fn compare_suffixes(one: &[u8], other: &[u8]) -> Ordering {
    let leading = |suffix: &[u8]| suffix.first_chunk::<8>().copied().map(u64::from_be_bytes);
    match (leading(one), leading(other)) {
        (Some(left), Some(right)) if left != right => left.cmp(&right),
        _ => one.cmp(other),
    }
}
