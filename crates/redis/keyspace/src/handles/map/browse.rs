//! Reads the elements of a set, hash or sorted set without knowing their names: all of them, one
//! page of a scan, or a random sample.

use std::borrow::Cow;

use aryavarth::UnixMillis;
use aryavarth_resp::Reply;
use aryavarth_types::elements::{CollectionPart, decode_name_suffix, split_deadline};
use aryavarth_types::map::NamedCollection;
use aryavarth_types::picks;
use aryavarth_types::set::Set;
use aryavarth_types::sorted_set::SortedSet;
use aryavarth_types::table::{InsertionOrderedMap, TextSpan};
use aryavarth_types::types::ValueType;

use super::view::{MapSource, expiry_time};
use super::{CollectionMap, MapView, Packed, Storage};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::elements::random;
use crate::handles::page::{PageRequest, ScanPaging};
use crate::random::generator;

/// Copies of distinct, randomly chosen elements of a collection.
#[derive(Default)]
pub struct Sample(InsertionOrderedMap<TextSpan>);

impl Sample {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the names of the elements.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        (0..self.len()).map(|index| self.name(index))
    }

    /// Returns the name of the element at `index`.
    pub fn name(&self, index: usize) -> &[u8] {
        self.0.name(index)
    }

    /// Returns the value of the hash field at `index`.
    pub fn value(&self, index: usize) -> &[u8] {
        self.0.text(self.0.value_at(index))
    }

    /// Returns the name and score of the sorted set member at `index`.
    pub fn scored_member(&self, index: usize) -> (&[u8], f64) {
        (self.name(index), SortedSet::decode_value(self.value(index), None).unwrap_or_default())
    }

    fn push(&mut self, name: &[u8], value: &[u8]) {
        let name = self.0.add_joined_text(name, &[]);
        let value = self.0.add_text(value);
        self.0.push(name, value);
    }

    /// Chooses up to `count` unexpired elements of a packed collection, preserving their order.
    fn from_packed<C: NamedCollection>(
        bytes: &[u8],
        now: UnixMillis,
        count: usize,
    ) -> Result<Sample, CommandError> {
        let length = C::packed_len(bytes, now).ok_or(MALFORMED)?;
        let ranks = picks::sample_distinct(count, length, &mut generator());
        let mut sample = Sample::default();
        C::packed_for_each(bytes, now, ranks.into_iter(), |name, value| sample.push(name, value));
        Ok(sample)
    }
}

impl<C: NamedCollection> MapView<'_, '_, '_, C> {
    /// Replies with all elements of a set or hash, in Redis's order if it defines one. `header`
    /// starts the reply given the number of elements, and `show` writes each name and value.
    #[inline]
    pub fn reply_with_all(
        &mut self,
        reply: &mut Reply<'_>,
        header: impl Fn(&mut Reply<'_>, usize),
        show: impl Fn(&mut Reply<'_>, &[u8], &[u8]),
    ) -> CommandResult {
        match &mut self.source {
            MapSource::Packed(bytes, now) => {
                let length = C::packed_len(bytes, *now).ok_or(MALFORMED)?;
                header(reply, length);
                C::packed_for_each(bytes, *now, 0..length, |name, value| show(reply, name, value));
            }
            MapSource::Blocks(cx, blocks) if blocks.root.compact.is_some() => {
                cx.collections().with_ordered_elements::<C, _>(blocks.root, |all| {
                    header(reply, all.len());
                    all.iter().for_each(|(name, value)| show(reply, name, value));
                })?;
            }
            MapSource::Blocks(cx, blocks) => {
                let mut elements = blocks.elements::<C>(cx);
                // Read the expiring fields first, because the header needs their number.
                let mut tail = reply.new_fragment();
                let mut expiring = 0;
                elements.for_each_expiring_field(|name, value| {
                    show(&mut tail.encoder(), name, value);
                    expiring += 1;
                })?;
                let permanent = elements.non_expiring_element_count()?;
                header(reply, permanent as usize + expiring);
                elements
                    .for_each_name_and_value(permanent, |name, value| show(reply, name, value))?;
                reply.append(&tail);
            }
        }
        Ok(())
    }

    /// Returns a packed collection that contains the elements of the requested scan page, and
    /// possibly others. Also returns whether Redis would reply with one page or with the whole
    /// collection.
    pub fn scan_page(
        &mut self,
        request: PageRequest,
    ) -> Result<(Cow<'_, [u8]>, ScanPaging), CommandError> {
        let bytes = match &mut self.source {
            MapSource::Packed(bytes, _) => Cow::Borrowed(*bytes),
            MapSource::Blocks(cx, blocks) if blocks.root.compact.is_some() => {
                Cow::Owned(Packed::<C>::load(cx, blocks)?.bytes)
            }
            MapSource::Blocks(cx, blocks) => {
                let page = blocks.elements::<C>(cx).scan_page(request)?;
                let mut bytes = Vec::new();
                C::gather(&mut page.into_iter()).ok_or(MALFORMED)?.encode(&mut bytes);
                Cow::Owned(bytes)
            }
        };
        let paging =
            if C::is_packed_compact(&bytes) { ScanPaging::Whole } else { ScanPaging::Pages };
        Ok((bytes, paging))
    }

    /// Returns `count` distinct elements chosen uniformly at random, or all if there are fewer.
    pub fn sample(&mut self, count: usize) -> Result<Sample, CommandError> {
        let (cx, blocks) = match &mut self.source {
            MapSource::Packed(bytes, now) => return Sample::from_packed::<C>(bytes, *now, count),
            MapSource::Blocks(cx, blocks) => (cx, blocks),
        };
        let now = expiry_time::<C>(cx);
        if blocks.root.compact.is_some() && count >= blocks.len(&mut blocks.elements::<C>(cx))? {
            return Sample::from_packed::<C>(Packed::<C>::load(cx, blocks)?.bytes(), now, count);
        }
        let mut drawn = random::sample(&mut blocks.elements::<C>(cx), count)?;
        if C::TYPE == ValueType::SortedSet {
            drawn.sort_unstable_by(|one, other| {
                let names =
                    || decode_name_suffix(one.suffix()).cmp(decode_name_suffix(other.suffix()));
                one.value.cmp(&other.value).then_with(names)
            });
        }
        let mut sample = Sample::default();
        for element in drawn {
            let mut value = element.value.as_slice();
            if element.belongs_to_part(CollectionPart::Expiring) {
                let (deadline, rest) = split_deadline(value).ok_or(MALFORMED)?;
                if deadline <= now {
                    continue;
                }
                value = rest;
            }
            C::decode_value(value, None).ok_or(MALFORMED)?;
            sample.push(decode_name_suffix(element.suffix()), value);
        }
        Ok(sample)
    }
}

impl CollectionMap<'_, Set> {
    /// Removes up to `count` random members and returns them. This must be the map's first access.
    pub fn remove_random(
        &mut self,
        cx: &mut Context<'_, '_>,
        count: usize,
    ) -> Result<Sample, CommandError> {
        let sample = self.view(cx).sample(count)?;
        for member in sample.names() {
            match &mut self.storage {
                Storage::Packed(_) => _ = self.remove(cx, member)?,
                Storage::Blocks(_, pending) => pending.remove_known::<Set>(member, ()),
            }
        }
        Ok(sample)
    }
}
