//! Accesses the members of a sorted set in order of their scores. Ranks start at 0.

use std::ops::{ControlFlow, Range};

use aryavarth_types::elements::{
    CollectionPart, decode_score_suffix, encode_score_suffix, pack_score,
};
use aryavarth_types::list::ListEnd;
use aryavarth_types::packing::is_same_name;
use aryavarth_types::sorted_set::interval::{Bound, Interval};
use aryavarth_types::sorted_set::{self, Entries, SortedSet};

use super::view::{Blocks, MapSource};
use super::{CollectionMap, MapView, Packed, Storage};
use crate::Context;
use crate::blocks::BufferedElement;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::elements::Elements;
use crate::handles::storage::remainder;

/// Minimum number of members that a command must remove before it considers rewriting the rest of
/// the sorted set instead.
const MIN_REMOVALS_FOR_COPY: usize = 64;
/// Maximum total size of the remaining members, in bytes, when a range is removed by rewriting the
/// rest of the sorted set.
const MAX_COPIED_BYTES: usize = 1 << 20;
/// Limits the cost of removing a range by rewriting the rest of the sorted set: at most this many
/// bytes are copied per removed member. The rewrite then writes up to about four times as much as
/// individual removals would. (A removal writes about two tombstones, and a rewrite stores each
/// remaining member twice.)
const COPIED_BYTES_PER_REMOVAL: usize = 4 * remainder::TOMBSTONE_BYTES;

impl<'v> MapView<'v, '_, '_, SortedSet> {
    /// Returns all members in order, or `None` if the set is stored in blocks.
    pub fn packed_members(&self) -> Option<Vec<&'v [u8]>> {
        let MapSource::Packed(bytes, _) = self.source else { return None };
        Some(Entries::from_packed(bytes).map(|(member, _)| member).collect())
    }

    /// Declares work that takes as long as reading `count` elements, which may restart the command
    /// on another thread. For a packed set, the size of its record has already decided that.
    pub fn declare_work(&mut self, count: usize) -> CommandResult {
        match &mut self.source {
            MapSource::Packed(..) => Ok(()),
            MapSource::Blocks(cx, _) => cx.work_budget().declare_element_reads(count as u64),
        }
    }

    /// Returns the rank and the score of `member`, if it exists.
    pub fn rank(&mut self, member: &[u8]) -> Result<Option<(usize, f64)>, CommandError> {
        match &mut self.source {
            MapSource::Packed(bytes, _) => {
                Ok(Entries::from_packed(bytes).enumerate().find_map(|(rank, (other, score))| {
                    is_same_name(other, member).then_some((rank, score))
                }))
            }
            MapSource::Blocks(cx, blocks) => {
                let Some(score) = view_of(cx, blocks).get(member, |score| score)? else {
                    return Ok(None);
                };
                let suffix = encode_score_suffix(score, member);
                let rank =
                    blocks.elements::<SortedSet>(cx).rank(CollectionPart::Scores, &suffix)?;
                Ok(Some((rank as usize, score)))
            }
        }
    }

    /// Returns the ranks of the members whose scores are in `interval`.
    pub fn ranks_of_scores(
        &mut self,
        interval: &Interval<f64>,
    ) -> Result<Range<usize>, CommandError> {
        match &mut self.source {
            MapSource::Packed(bytes, _) => {
                Ok(Entries::from_packed(bytes).ranks_within(interval, |(_, score)| score))
            }
            MapSource::Blocks(cx, blocks) => ranks_of_suffixes(
                &mut blocks.elements::<SortedSet>(cx),
                blocks,
                score_suffixes(*interval),
            ),
        }
    }

    /// Returns the ranks of the members in a lexicographic `interval`. As in Redis, the result is
    /// unspecified unless all members have the same score.
    pub fn ranks_of_names(
        &mut self,
        interval: &Interval<&[u8]>,
    ) -> Result<Range<usize>, CommandError> {
        match &mut self.source {
            MapSource::Packed(bytes, _) => {
                Ok(Entries::from_packed(bytes).ranks_within(interval, |(name, _)| name))
            }
            MapSource::Blocks(cx, blocks) => {
                let mut elements = blocks.elements::<SortedSet>(cx);
                let first = elements.boundary_element(CollectionPart::Scores, ListEnd::Left)?;
                let Some(first) = first else { return Ok(0..0) };
                let (score, _) = decode_score_suffix(first.suffix()).ok_or(MALFORMED)?;
                let at = |name: &[u8]| encode_score_suffix(score, name);
                let after = |name: &[u8]| [&pack_score(score)[..], name, &[0]].concat();
                ranks_of_suffixes(&mut elements, blocks, suffixes(*interval, at, after))
            }
        }
    }

    /// Calls `visit` with each member at `ranks` and its score, in ascending order if `from` is
    /// [`ListEnd::Left`]. Fails if the set has too few members.
    #[inline]
    pub fn range(
        &mut self,
        ranks: Range<usize>,
        from: ListEnd,
        mut visit: impl FnMut(&[u8], f64),
    ) -> CommandResult {
        if ranks.is_empty() {
            return Ok(());
        }
        match &mut self.source {
            MapSource::Packed(bytes, _) => {
                let mut entries = Entries::from_packed(bytes).skip(ranks.start);
                // The packed format can only be read forwards.
                let is_reversed = from == ListEnd::Right && ranks.len() > 1;
                let mut stack =
                    Vec::with_capacity(if is_reversed { ranks.len().min(bytes.len()) } else { 0 });
                for _ in ranks {
                    let Some((member, score)) = entries.next() else { return Err(MALFORMED) };
                    if is_reversed { stack.push((member, score)) } else { visit(member, score) }
                }
                stack.into_iter().rev().for_each(|(member, score)| visit(member, score));
            }
            MapSource::Blocks(cx, blocks) => {
                cx.work_budget().declare_element_reads(ranks.len() as u64)?;
                let mut elements = blocks.elements::<SortedSet>(cx);
                let part = CollectionPart::Scores;
                let decode = |suffix: &[u8], _: &[u8]| {
                    decode_score_suffix(suffix).map(|(score, member)| visit(member, score))
                };
                if let Some(decoded) =
                    blocks.read_cached_end(&mut elements, part, &ranks, from, decode)?
                {
                    decoded.ok_or(MALFORMED)?;
                    return cx.work_budget().record_element_reads(1);
                }
                let cursor = blocks.cursor(&mut elements, part, &ranks, from)?;
                let mut cursor = cursor.with_size_hint(ranks.len());
                for _ in ranks {
                    let entry = cursor
                        .next_buffered(&mut elements)?
                        .and_then(BufferedElement::score_and_member);
                    let Some((score, member)) = entry else { return Err(MALFORMED) };
                    visit(member, score);
                }
            }
        }
        Ok(())
    }

    /// Calls `visit` with the members whose scores are in `interval`, in ascending order, until it
    /// breaks. Unlike [`range`](Self::range), this does not need to know their ranks.
    pub fn range_by_score(
        &mut self,
        interval: &Interval<f64>,
        mut visit: impl FnMut(&[u8], f64) -> ControlFlow<()>,
    ) -> CommandResult {
        match &mut self.source {
            MapSource::Packed(bytes, _) => {
                _ = Entries::from_packed(bytes)
                    .skip_while(|(_, score)| interval.starts_after(score))
                    .take_while(|(_, score)| !interval.ends_before(score))
                    .try_for_each(|(member, score)| visit(member, score));
            }
            MapSource::Blocks(cx, blocks) => {
                let Some((start, end)) = score_suffixes(*interval) else { return Ok(()) };
                let start = start.unwrap_or_default();
                let end = end.as_ref().map(<[u8; 8]>::as_slice);
                let mut elements = blocks.elements::<SortedSet>(cx);
                let mut cursor =
                    elements.range_cursor(CollectionPart::Scores, &start, end, ListEnd::Left);
                while let Some(element) = cursor.next_buffered(&mut elements)? {
                    let (score, member) = element.score_and_member().ok_or(MALFORMED)?;
                    if visit(member, score).is_break() {
                        break;
                    }
                }
            }
        }
        Ok(())
    }
}

impl CollectionMap<'_, SortedSet> {
    /// Removes the members at the non-empty range `ranks`. This must be the map's first change.
    ///
    /// If `removed` is given, it receives the members in ascending order. Otherwise they may not
    /// have to be read at all.
    pub fn remove_range(
        &mut self,
        cx: &mut Context<'_, '_>,
        ranks: Range<usize>,
        mut removed: Option<&mut Vec<(Vec<u8>, f64)>>,
    ) -> CommandResult {
        let mut remainder = None;
        if let Storage::Blocks(blocks, pending) = &mut self.storage {
            let length = view_of(cx, blocks).len()?;
            remainder = copy_remainder(cx, blocks, &ranks, length)?;
            if remainder.is_none() {
                let is_tail = ranks.start > 0 && ranks.end == length;
                let from = if is_tail { ListEnd::Right } else { ListEnd::Left };
                let mut outermost = None;
                view_of(cx, blocks).range(ranks.clone(), from, |member, score| {
                    outermost.get_or_insert(score);
                    pending.remove_known::<SortedSet>(member, score);
                    if let Some(removed) = &mut removed {
                        removed.push((member.to_vec(), score));
                    }
                })?;
                if is_tail && let Some(removed) = removed {
                    removed.reverse();
                }
                let Some(score) = outermost.filter(|_| is_tail || ranks.start == 0) else {
                    return Ok(());
                };
                // The outermost score is a valid bound whether or not the removal is saved.
                let score = u64::from_be_bytes(pack_score(score));
                let (first, last) = blocks.bounds.get().unwrap_or((0, u64::MAX));
                let bounds = if is_tail { (first, score) } else { (score, last) };
                return blocks.cache_bounds(&mut blocks.elements::<SortedSet>(cx), bounds);
            }
        }
        if let Some(removed) = removed {
            self.view(cx).range(ranks.clone(), ListEnd::Left, |member, score| {
                removed.push((member.to_vec(), score))
            })?;
        }
        if let Some(bytes) = remainder {
            self.storage = Storage::Packed(Packed::new(bytes));
        } else if let Storage::Packed(packed) = &mut self.storage {
            sorted_set::remove_packed_range(packed.bytes_mut(), ranks).ok_or(MALFORMED)?;
        }
        Ok(())
    }
}

#[inline]
fn view_of<'v, 'c, 's>(
    cx: &'v mut Context<'c, 's>,
    blocks: &'v Blocks,
) -> MapView<'v, 'c, 's, SortedSet> {
    MapView::new(MapSource::Blocks(cx, blocks))
}

/// Encodes the members that remain after removing the ranks in `removed`, so that they can be
/// stored as a new value. The background sweep later deletes the old blocks. Returns `None` if the
/// members should be removed individually instead.
fn copy_remainder(
    cx: &mut Context<'_, '_>,
    blocks: &Blocks,
    removed: &Range<usize>,
    length: usize,
) -> Result<Option<Vec<u8>>, CommandError> {
    let kept = length.saturating_sub(removed.len());
    if removed.len() < MIN_REMOVALS_FOR_COPY.max(kept)
        || (kept > 0 && remainder::is_disk_space_low(cx.data()))
    {
        return Ok(None);
    }
    let max_bytes = MAX_COPIED_BYTES.min(removed.len() * COPIED_BYTES_PER_REMOVAL);
    let mut bytes = Vec::new();
    sorted_set::write_header(&mut bytes, blocks.root.compact.is_some(), kept);
    let mut elements = blocks.elements::<SortedSet>(cx);
    for ranks in [0..removed.start, removed.end..length].into_iter().filter(|it| !it.is_empty()) {
        let cursor = blocks.cursor(&mut elements, CollectionPart::Scores, &ranks, ListEnd::Left)?;
        let mut cursor = cursor.with_size_hint(ranks.len());
        for _ in ranks {
            let element = cursor.next_buffered(&mut elements)?.ok_or(MALFORMED)?;
            let (score, member) = element.score_and_member().ok_or(MALFORMED)?;
            sorted_set::write_entry(&mut bytes, member, score);
            if bytes.len() > max_bytes {
                return Ok(None);
            }
        }
    }
    Ok(Some(bytes))
}

/// A half-open range of key suffixes, in which `None` stands for an unbounded end.
type SuffixRange<S> = (Option<S>, Option<S>);

/// Converts an interval into a range of key suffixes, or returns `None` if it is empty. The `at`
/// callback maps a bound to the first suffix that matches it. The `after` callback maps a bound to
/// the first suffix beyond it.
fn suffixes<T, S>(
    interval: Interval<T>,
    at: impl Fn(T) -> S,
    after: impl Fn(T) -> S,
) -> Option<SuffixRange<S>> {
    let start = match interval.min {
        Bound::Lowest => None,
        Bound::Included(value) => Some(at(value)),
        Bound::Excluded(value) => Some(after(value)),
        Bound::Highest => return None,
    };
    let end = match interval.max {
        Bound::Lowest => return None,
        Bound::Included(value) => Some(after(value)),
        Bound::Excluded(value) => Some(at(value)),
        Bound::Highest => None,
    };
    Some((start, end))
}

/// Returns the range of key suffixes for the scores in `interval`, or `None` if it is empty.
fn score_suffixes(mut interval: Interval<f64>) -> Option<SuffixRange<[u8; 8]>> {
    // The rank of an unbounded end is known without a search.
    if interval.min == Bound::Included(f64::NEG_INFINITY) {
        interval.min = Bound::Lowest;
    }
    if interval.max == Bound::Included(f64::INFINITY) {
        interval.max = Bound::Highest;
    }
    // Adding one cannot overflow, because even infinity is encoded as less than `u64::MAX`.
    suffixes(interval, pack_score, |score| {
        (u64::from_be_bytes(pack_score(score)) + 1).to_be_bytes()
    })
}

/// Returns the ranks of the members within a range of key suffixes.
fn ranks_of_suffixes(
    elements: &mut Elements<'_, '_, '_>,
    blocks: &Blocks,
    suffixes: Option<SuffixRange<impl AsRef<[u8]>>>,
) -> Result<Range<usize>, CommandError> {
    let Some((start, end)) = suffixes else { return Ok(0..0) };
    let end = match end {
        Some(end) => elements.rank(CollectionPart::Scores, end.as_ref())? as usize,
        None => blocks.len(elements)?,
    };
    let start = match start {
        Some(start) if end > 0 => elements.rank(CollectionPart::Scores, start.as_ref())? as usize,
        _ => 0,
    };
    Ok(start.min(end)..end)
}
