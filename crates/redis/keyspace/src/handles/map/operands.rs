//! Computes intersections, unions and differences of sets.
//!
//! ```text
//!  SINTER small large     look up each member of `small` in `large`
//!  SDIFF  large small     look up each member of `large` in `small`
//! ```
//!
//! One set drives the operation, and each of its members is searched for in the others. The cost
//! therefore depends on the smallest set of an intersection, or the first set of a difference.
//! A set in blocks is searched in one of three ways:
//!
//! - If it is much larger than the driving set, each member is looked up by name.
//! - If the sizes are similar and the driving set is in blocks too, both are read side by side, as
//!   in a merge join. This works because all sets order their blocks by the same hash of the names.
//! - Otherwise a difference loads it into memory once the lookups have cost as much as loading it
//!   would. An intersection keeps using lookups, so that it needs no memory for its larger sets.
//!
//! A difference of many sets first unites the small ones, because searching each of them for each
//! member would take quadratic time.

use std::cmp::{Ordering, Reverse};
use std::ops::ControlFlow;

use aryavarth_types::elements::{
    CollectionPart, MAX_ELEMENT_NAME_LENGTH, PrimaryPartRange, name_hash, unpack_score,
};
use aryavarth_types::set::Set;
use aryavarth_types::sorted_set::SortedSet;
use aryavarth_types::table::InsertionOrderedMap;
use aryavarth_types::types::{Collection, ValueType};

use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::{CollectionLookup, MALFORMED};
use crate::handles::elements::{CollectionRoot, ElementCursor, Elements};

/// Approximate number of members that can be read sequentially for the cost of one lookup by name.
const READS_PER_LOOKUP: usize = 8;
/// Maximum number of sets that are read side by side.
const MAX_MERGED_SETS: usize = 8;

/// The input sets of a command, in key order. Members of plain sets have a score of 1. Each member
/// passed to `visit` counts towards the command's memory, because the caller keeps it.
///
/// All methods fail if the store cannot be read, possibly after `visit` has been called.
/// [`open`](SetOperands::open) fails with `WRONGTYPE` if a value has none of the accepted types.
pub struct SetOperands(Vec<Operand>);

struct Operand {
    members: Members,
    /// Number of members.
    length: usize,
}

enum Members {
    Plain(Set),
    /// The members of a sorted set, or of a large set that has been loaded into memory.
    Scored(InsertionOrderedMap<f64>),
    Large {
        root: CollectionRoot,
        /// Number of lookups made in this set so far.
        searches: usize,
        /// A cursor that scans this set sequentially, as in a merge join. If present, it is used
        /// instead of individual lookups.
        merge: Option<Box<MergeCursor>>,
    },
}

/// Searches a large set for members that arrive in storage order, reading each block only once.
struct MergeCursor {
    root: CollectionRoot,
    cursor: ElementCursor,
    /// The name hash of the cursor's current member.
    hash: u64,
}

impl MergeCursor {
    /// Returns the score of `member`, which must sort after the members of all earlier calls.
    fn find(
        &mut self,
        cx: &mut Context<'_, '_>,
        member: &[u8],
    ) -> Result<Option<f64>, CommandError> {
        let wanted = (u64::from_be_bytes(name_hash(member)), member);
        let mut elements = Elements::open_parts(cx, self.root.id, NAMES);
        loop {
            if self.hash >= wanted.0
                && let Some(element) = self.cursor.current()
            {
                match (self.hash, element.name()).cmp(&wanted) {
                    Ordering::Less => {}
                    Ordering::Equal => {
                        let Some(score) = read_score(element.value()) else {
                            return Err(MALFORMED);
                        };
                        return Ok(Some(score));
                    }
                    Ordering::Greater => return Ok(None),
                }
            }
            let Some(next) = self.cursor.next_buffered(&mut elements)? else { return Ok(None) };
            self.hash = u64::from_be_bytes(name_hash(next.name()));
        }
    }
}

impl SetOperands {
    /// Opens a consistent view of the sets at `keys`. A missing key is treated as an empty set.
    pub fn open<'k, const N: usize>(
        cx: &mut Context<'_, '_>,
        keys: impl IntoIterator<Item = &'k [u8]>,
        value_types: [ValueType; N],
    ) -> Result<SetOperands, CommandError> {
        cx.enable_uncommitted_reads();
        let operands = keys.into_iter().map(|key| Operand::open(cx, key, value_types));
        operands.collect::<Result<Vec<Operand>, CommandError>>().map(SetOperands)
    }

    /// Returns the indexes of the sets, ordered from smallest to largest.
    pub fn indexes_by_size(&self) -> Vec<usize> {
        let mut indexes: Vec<usize> = (0..self.0.len()).collect();
        indexes.sort_by_key(|index| self.0[*index].length);
        indexes
    }

    /// Calls `visit` for each member of the intersection, passing the member's score in each set.
    /// `most` tells this method how many members `visit` will accept before it stops the search.
    pub fn intersect(
        mut self,
        cx: &mut Context<'_, '_>,
        most: usize,
        mut visit: impl FnMut(&[u8], &[f64]) -> ControlFlow<()>,
    ) -> CommandResult {
        let indexes = self.indexes_by_size();
        let Some((first, others)) = indexes.split_first() else { return Ok(()) };
        let smallest = std::mem::take(&mut self.0[*first]);
        smallest.prepare_merges(cx, &mut self.0, most);
        let mut scores = vec![0.0; indexes.len()];
        smallest.each(cx, most, |cx, member, score| {
            scores[*first] = score;
            for other in others {
                match self.0[*other].find(cx, member)? {
                    Some(score) => scores[*other] = score,
                    None => return Ok(ControlFlow::Continue(())),
                }
            }
            Ok(visit(member, &scores))
        })
    }

    /// Returns the number of members that are in every set, but at most `limit`.
    pub fn count_intersection(
        mut self,
        cx: &mut Context<'_, '_>,
        limit: usize,
    ) -> Result<usize, CommandError> {
        // A count does not depend on the order, so even compact sets can be read in storage order.
        for operand in &mut self.0 {
            if let Members::Large { root, .. } = &mut operand.members {
                root.compact = None;
            }
        }
        let mut count = 0;
        self.intersect(cx, limit, |_, _| {
            count += 1;
            if count < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(count)
    }

    /// Calls `visit` with the name and score of each member that is only in the first set. `most`
    /// is a hint for how many members `visit` will accept before it stops the iteration.
    pub fn subtract(
        mut self,
        cx: &mut Context<'_, '_>,
        most: usize,
        mut visit: impl FnMut(&[u8], f64) -> ControlFlow<()>,
    ) -> CommandResult {
        if self.0.is_empty() {
            return Ok(());
        }
        let first = self.0.remove(0);
        let mut others = self.0;
        // Probe the largest set first, because it is the most likely to contain the member and end
        // the search.
        others.sort_by_key(|other| Reverse(other.length));
        let larger = others.partition_point(|other| other.length > first.length);
        let separate = larger.max(MAX_MERGED_SETS);
        if others.len() > separate + 1 {
            let united = Operand::unite(cx, others.split_off(separate))?;
            others.push(united);
        }
        first.prepare_merges(cx, &mut others, most);
        first.each(cx, most, |cx, member, score| {
            for other in &mut others {
                other.load_if_searched_often(cx)?;
                if other.find(cx, member)?.is_some() {
                    return Ok(ControlFlow::Continue(()));
                }
            }
            Ok(visit(member, score))
        })
    }

    /// Calls `visit` with each member of the set at `index`, consuming that set. `most` is a hint
    /// for how many members `visit` will accept before it stops the iteration.
    pub fn drain_set(
        &mut self,
        cx: &mut Context<'_, '_>,
        index: usize,
        most: usize,
        mut visit: impl FnMut(&[u8], f64) -> ControlFlow<()>,
    ) -> CommandResult {
        let set = std::mem::take(&mut self.0[index]);
        set.each(cx, most, |_, member, score| Ok(visit(member, score)))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }
}

impl Default for Operand {
    fn default() -> Operand {
        Operand { members: Members::Plain(Set::default()), length: 0 }
    }
}

impl Operand {
    fn open<const N: usize>(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        value_types: [ValueType; N],
    ) -> Result<Operand, CommandError> {
        let found = cx.collections().find_collection_of_types(key, value_types, |entry| {
            if entry.tag == ValueType::Set.tag() {
                return Set::decode(entry.value).map(Members::Plain);
            }
            let set = SortedSet::decode(entry.value)?;
            let mut members = InsertionOrderedMap::default();
            set.iter().for_each(|(member, score)| push_member(&mut members, member, score));
            Some(Members::Scored(members))
        })?;
        Ok(match found {
            CollectionLookup::Missing => Operand::default(),
            CollectionLookup::Small(members) => {
                let members = members.ok_or(MALFORMED)?;
                let length = match &members {
                    Members::Plain(set) => set.len(),
                    Members::Scored(members) => members.len(),
                    Members::Large { .. } => 0,
                };
                cx.check_memory_budget()?;
                Operand { members, length }
            }
            CollectionLookup::Large(root) => {
                let length = Elements::open_parts(cx, root.id, NAMES).len()? as usize;
                Operand { members: Members::Large { root, searches: 0, merge: None }, length }
            }
        })
    }

    /// Loads the union of `sets` into memory. Each member keeps its first score.
    fn unite(cx: &mut Context<'_, '_>, sets: Vec<Operand>) -> Result<Operand, CommandError> {
        let mut members = InsertionOrderedMap::<f64>::default();
        for set in sets {
            set.each(cx, usize::MAX, |_, member, score| {
                if members.find(member).is_none() {
                    push_member(&mut members, member, score);
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(Operand { length: members.len(), members: Members::Scored(members) })
    }

    /// Prepares a merge join between this set and `others`. A set gets a merge cursor if scanning
    /// it is cheaper than looking up members individually. `most` is a hint for how many members
    /// the caller needs.
    fn prepare_merges(&self, cx: &mut Context<'_, '_>, others: &mut [Operand], most: usize) {
        if !matches!(&self.members, Members::Large { root, .. } if !has_redis_order(root)) {
            return;
        }
        // Limit the number of cursors, because each has its own buffer and a client can name any
        // number of sets.
        let similar = others.iter_mut().filter(|it| {
            matches!(it.members, Members::Large { .. })
                && it.length <= self.length * READS_PER_LOOKUP
        });
        for other in similar.take(MAX_MERGED_SETS) {
            if let Members::Large { root, merge, .. } = &mut other.members {
                let cursor = member_cursor(cx, root, other.length, most);
                *merge = Some(Box::new(MergeCursor { root: *root, cursor, hash: 0 }));
            }
        }
    }

    /// Returns the score of `member`, or `None` if it is not in the set.
    fn find(
        &mut self,
        cx: &mut Context<'_, '_>,
        member: &[u8],
    ) -> Result<Option<f64>, CommandError> {
        match &mut self.members {
            Members::Plain(set) => Ok(set.contains(member).then_some(1.0)),
            Members::Scored(members) => Ok(members.find(member).map(|row| members.value_at(row))),
            Members::Large { merge: Some(cursor), .. } => cursor.find(cx, member),
            Members::Large { root, searches, .. } => {
                *searches += 1;
                cx.work_budget().record_element_read()?;
                if member.len() > MAX_ELEMENT_NAME_LENGTH {
                    return Ok(None);
                }
                let key = root.id.named_element_key(CollectionPart::Names, member);
                let score = Elements::open_parts(cx, root.id, NAMES).read(&key, read_score)?;
                score.map(|score| score.ok_or(MALFORMED)).transpose()
            }
        }
    }

    /// Loads a large set into memory once the individual lookups in it have cost as much as reading
    /// the whole set.
    fn load_if_searched_often(&mut self, cx: &mut Context<'_, '_>) -> CommandResult {
        if let Members::Large { searches, merge: None, .. } = self.members
            && searches * READS_PER_LOOKUP >= self.length
        {
            let mut members = InsertionOrderedMap::default();
            std::mem::take(self).each(cx, usize::MAX, |_, member, score| {
                push_member(&mut members, member, score);
                Ok(ControlFlow::Continue(()))
            })?;
            *self = Operand { length: members.len(), members: Members::Scored(members) };
        }
        Ok(())
    }

    /// Calls `visit` with each member and its score. `most` is a hint for how many members `visit`
    /// will accept before it stops the iteration.
    fn each<'c, 's>(
        self,
        cx: &mut Context<'c, 's>,
        most: usize,
        mut visit: impl FnMut(&mut Context<'c, 's>, &[u8], f64) -> Result<ControlFlow<()>, CommandError>,
    ) -> CommandResult {
        match self.members {
            Members::Plain(set) => {
                for member in set.iter() {
                    if visit(cx, member.as_bytes(), 1.0)?.is_break() {
                        break;
                    }
                }
            }
            Members::Scored(members) => {
                for (member, score) in members.iter() {
                    if visit(cx, member, score)?.is_break() {
                        break;
                    }
                }
            }
            Members::Large { root, .. } if has_redis_order(&root) => {
                // Load a compact set completely, so that the result preserves its member order.
                let members = Members::Plain(cx.collections().load_all(root)?);
                return Operand { members, length: self.length }.each(cx, most, visit);
            }
            Members::Large { root, .. } => {
                let count = self.length.min(most);
                cx.work_budget().declare_element_reads(count as u64)?;
                let mut walk = member_cursor(cx, &root, self.length, most);
                while let Some(element) =
                    walk.next_buffered(&mut Elements::open_parts(cx, root.id, NAMES))?
                {
                    let score = read_score(element.value()).ok_or(MALFORMED)?;
                    if visit(cx, element.name(), score)?.is_break() {
                        break;
                    }
                }
            }
        }
        cx.check_element_memory()
    }
}

/// Returns a cursor over a large set. `length` is the size of the set, and `most` is a hint for how
/// many members the caller needs.
fn member_cursor(
    cx: &mut Context<'_, '_>,
    root: &CollectionRoot,
    length: usize,
    most: usize,
) -> ElementCursor {
    // Request one extra member, so that the cursor detects the end of the set without another read.
    Elements::open_parts(cx, root.id, NAMES).full_scan_cursor().with_size_hint(most.min(length + 1))
}

/// Returns whether the members must be visited in the order of a listpack or intset, which differs
/// from the order of their blocks.
fn has_redis_order(root: &CollectionRoot) -> bool {
    root.compact.is_some() && root.value_type == ValueType::Set
}

/// The part in which large sets and sorted sets store their members by name.
const NAMES: PrimaryPartRange = PrimaryPartRange::only(CollectionPart::Names);

/// Decodes a member's score from its stored value. Members of plain sets have an empty value and a
/// score of 1.
fn read_score(value: &[u8]) -> Option<f64> {
    if value.is_empty() { Some(1.0) } else { value.try_into().ok().map(unpack_score) }
}

/// Adds a member to the table, which must not contain it yet.
pub fn push_member(members: &mut InsertionOrderedMap<f64>, member: &[u8], score: f64) {
    let text = members.add_text(member);
    members.push(text, score);
}
