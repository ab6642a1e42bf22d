//! Computes intersections, unions and differences of sets.
//!
//! ```text
//!  SINTER small large     the members of `small` one by one ─▶ is it in `large`?
//!  SDIFF  large small     the members of `large` one by one ─▶ is it in `small`?
//! ```
//!
//! Members of a large set are looked up by name instead of loading the set, so the cost depends on
//! the smallest set of an intersection, or the first set of a difference. Once a set has been
//! probed as many times as it has members, it is loaded after all, so that a difference never takes
//! much longer than reading every set.

use std::cmp::Reverse;
use std::ops::ControlFlow;

use aryavarth_types::elements::{
    CollectionPart, MAX_ELEMENT_NAME_LENGTH, PrimaryPartRange, unpack_score,
};
use aryavarth_types::set::Set;
use aryavarth_types::sorted_set::SortedSet;
use aryavarth_types::table::InsertionOrderedMap;
use aryavarth_types::types::{Collection, ValueType};

use super::collections::{CollectionLookup, MALFORMED};
use super::elements::{CollectionRoot, Elements};
use crate::Context;
use crate::error::{CommandError, CommandResult};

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
    /// A sorted set, or a large set that was loaded.
    Scored(InsertionOrderedMap<f64>),
    Large {
        root: CollectionRoot,
        /// Number of lookups made in this set so far.
        searches: usize,
    },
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
        let mut places: Vec<usize> = (0..self.0.len()).collect();
        places.sort_by_key(|place| self.0[*place].length);
        places
    }

    /// Calls `visit` with each member that is in every set, and its score in each of them. `most`
    /// is the number of members after which `visit` will stop the search.
    pub fn intersect(
        mut self,
        cx: &mut Context<'_, '_>,
        most: usize,
        mut visit: impl FnMut(&[u8], &[f64]) -> ControlFlow<()>,
    ) -> CommandResult {
        let places = self.indexes_by_size();
        let Some((first, others)) = places.split_first() else { return Ok(()) };
        let smallest = std::mem::take(&mut self.0[*first]);
        let mut scores = vec![0.0; places.len()];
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

    /// Calls `visit` with each member, and its score, that is in the first set but in no other.
    /// `most` is the same hint as in [`intersect`](SetOperands::intersect).
    pub fn subtract(
        mut self,
        cx: &mut Context<'_, '_>,
        most: usize,
        mut visit: impl FnMut(&[u8], f64) -> ControlFlow<()>,
    ) -> CommandResult {
        let Some((first, others)) = self.0.split_first_mut() else { return Ok(()) };
        // Probe the largest set first, because it is the most likely to contain the member and end
        // the search.
        others.sort_by_key(|other| Reverse(other.length));
        std::mem::take(first).each(cx, most, |cx, member, score| {
            for other in &mut *others {
                if other.find(cx, member)?.is_some() {
                    return Ok(ControlFlow::Continue(()));
                }
            }
            Ok(visit(member, score))
        })
    }

    /// Calls `visit` with each member of the set at index `place`, consuming that set. `most` is
    /// the same hint as in [`intersect`](SetOperands::intersect).
    pub fn drain_set(
        &mut self,
        cx: &mut Context<'_, '_>,
        place: usize,
        most: usize,
        mut visit: impl FnMut(&[u8], f64) -> ControlFlow<()>,
    ) -> CommandResult {
        let set = std::mem::take(&mut self.0[place]);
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
                cx.check_memory()?;
                Operand { members, length }
            }
            CollectionLookup::Large(root) => {
                let length = Elements::open_parts(cx, root.id, NAMES).len()? as usize;
                Operand { members: Members::Large { root, searches: 0 }, length }
            }
        })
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
            Members::Large { root, searches } if *searches < self.length => {
                *searches += 1;
                cx.work_budget().record_element_read()?;
                if member.len() > MAX_ELEMENT_NAME_LENGTH {
                    return Ok(None);
                }
                let key = root.id.named_element_key(CollectionPart::Names, member);
                let score = Elements::open_parts(cx, root.id, NAMES).read(&key, read_score)?;
                score.map(|score| score.ok_or(MALFORMED)).transpose()
            }
            Members::Large { .. } => {
                let mut members = InsertionOrderedMap::default();
                std::mem::take(self).each(cx, usize::MAX, |_, member, score| {
                    push_member(&mut members, member, score);
                    Ok(ControlFlow::Continue(()))
                })?;
                let score = members.find(member).map(|row| members.value_at(row));
                *self = Operand { length: members.len(), members: Members::Scored(members) };
                Ok(score)
            }
        }
    }

    /// Calls `visit` with each member and its score. `most` is the same hint as in
    /// [`SetOperands::intersect`].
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
            Members::Large { root, .. }
                if root.compact.is_some() && root.value_type == ValueType::Set =>
            {
                // Load a compact set completely, so that the result preserves its member order.
                let members = Members::Plain(cx.collections().load_all(root)?);
                return Operand { members, length: self.length }.each(cx, most, visit);
            }
            Members::Large { root, .. } => {
                let count = self.length.min(most);
                cx.work_budget().declare_element_reads(count as u64)?;
                let mut walk = Elements::open_parts(cx, root.id, NAMES)
                    .full_scan_cursor()
                    .with_size_hint(count);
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
