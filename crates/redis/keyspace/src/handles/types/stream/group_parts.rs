//! Loads and removes the groups of a stream, their consumers and their pending entries.

use std::collections::{BTreeSet, HashMap};

use aryavarth_types::elements::{CollectionId, CollectionPart};
use aryavarth_types::list::ListEnd;
use aryavarth_types::stream::{
    ElementKey, GROUP_KEYS, Group, MAX_GROUP_NAME_LENGTH, MAX_INDEXED_GROUP_NAME_LENGTH,
    PendingElement, PendingList, RELEASED_ENTRY_HOLDER, StreamId, decode_consumer,
};

use super::open::{LargeStreamElements, StreamEditor};
use super::pending_range::{PendingRange, is_idle};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::elements::Elements;
use crate::random::random;

/// Maximum number of pending entries for which one command builds the delivery-time index.
const MOST_ORDERED_AT_ONCE: usize = 1000;

/// Maximum number of consumers that are read in order to compute the totals of their group.
const MAX_SUMMED_CONSUMERS: usize = 4;

/// A consumer with at most this many pending entries is removed without counting the rest of its
/// group. Counting visits each uncommitted change to the group, and a pipeline can make many.
const MAX_REMOVED_WITHOUT_COUNTING: usize = 32;

/// Returns the numbers of consumers and pending entries in `list` from its consumers' records,
/// which takes fewer index searches than counting the elements in both key ranges. Returns
/// `None` if there are too many consumers, or if one of them is the hidden consumer of `XNACK`.
fn sum_consumers(
    elements: &mut Elements<'_, '_, '_>,
    list: PendingList<'_>,
) -> Result<Option<(usize, usize)>, CommandError> {
    let (from, to) = list.consumer_key_range();
    let walk = elements.range_cursor(CollectionPart::Stream, &from, Some(&to), ListEnd::Left);
    let mut walk = walk.with_size_hint(MAX_SUMMED_CONSUMERS + 1);
    let mut consumers = 0;
    let mut pending = 0_usize;
    while let Some(element) = walk.next(elements)? {
        let Some(ElementKey::Consumer(_, name)) = ElementKey::parse(element.suffix()) else {
            return Err(MALFORMED);
        };
        if consumers == MAX_SUMMED_CONSUMERS || name == RELEASED_ENTRY_HOLDER {
            return Ok(None);
        }
        let consumer = decode_consumer(name, element.value).ok_or(MALFORMED)?;
        consumers += 1;
        pending = pending.checked_add(consumer.not_loaded).ok_or(MALFORMED)?;
    }
    Ok(Some((consumers, pending)))
}

impl StreamEditor {
    /// Returns the collection ID of a large stream and the pending list of a loaded group.
    fn stored_list<'g>(&self, group: &'g [u8]) -> Option<(CollectionId, PendingList<'g>)> {
        Some((self.id()?, self.value.pending_list(group)?))
    }

    /// Loads a group without its consumers and pending entries, if it exists.
    pub(super) fn load_group(&mut self, cx: &mut Context<'_, '_>, name: &[u8]) -> CommandResult {
        if name.len() > MAX_GROUP_NAME_LENGTH || self.value.group(name).is_some() {
            return Ok(());
        }
        self.load_element(cx, ElementKey::Group(name))
    }

    /// Loads all groups without their consumers and pending entries.
    pub(super) fn load_groups(&mut self, cx: &mut Context<'_, '_>) -> CommandResult {
        self.load_between(cx, GROUP_KEYS)
    }

    /// Loads a group with one of its consumers, if they exist.
    pub(super) fn load_consumer(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
        name: &[u8],
    ) -> CommandResult {
        self.load_group(cx, group)?;
        match self.value.pending_list(group) {
            Some(list) if group.len() + name.len() <= MAX_GROUP_NAME_LENGTH => {
                self.load_element(cx, ElementKey::Consumer(list, name))
            }
            _ => Ok(()),
        }
    }

    /// Loads a group with all consumers.
    pub(super) fn load_consumers(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
    ) -> CommandResult {
        self.load_group(cx, group)?;
        let Some(list) = self.value.pending_list(group) else { return Ok(()) };
        let (from, to) = list.consumer_key_range();
        self.load_between(cx, (&from, &to))
    }

    /// Loads the elements whose suffixes are in `from..to`.
    fn load_between(
        &mut self,
        cx: &mut Context<'_, '_>,
        (from, to): (&[u8], &[u8]),
    ) -> CommandResult {
        let Some(id) = self.id() else { return Ok(()) };
        let found = Elements::open_stream(cx, id).elements_in_range(
            CollectionPart::Stream,
            from,
            Some(to),
        )?;
        found.into_iter().try_for_each(|element| self.insert(element))
    }

    /// Counts a group's consumers and pending entries without loading them. The group itself must
    /// already be loaded.
    pub(super) fn count_consumers_and_pending(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
    ) -> CommandResult {
        let Some((id, list)) = self.stored_list(group) else { return Ok(()) };
        let totals = sum_consumers(&mut Elements::open_stream(cx, id), list)?;
        if let Some((consumers, pending)) = totals {
            self.value.set_group_counts(group, consumers, pending);
            return Ok(());
        }
        self.load_consumer(cx, group, RELEASED_ENTRY_HOLDER)?;
        let mut elements = Elements::open_stream(cx, id);
        let mut count = |(from, to): (Vec<u8>, Vec<u8>)| {
            elements
                .count_in_suffix_range(CollectionPart::Stream, &from, Some(&to))
                .map(|count| count as usize)
        };
        let consumers = count(list.consumer_key_range())?;
        let pending = count(list.entry_key_range(StreamId::MIN, StreamId::MAX))?;
        self.value.set_group_counts(group, consumers, pending);
        Ok(())
    }

    /// Loads a consumer group, the pending entries selected by `range`, and the consumers that own
    /// those entries.
    pub(super) fn load_pending_entries(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
        range: &PendingRange<'_>,
    ) -> CommandResult {
        let mut missing = range.count;
        let mut from = range.from;
        if let Some(consumer) = range.consumer {
            self.load_consumer(cx, group, consumer)?;
            // The consumer's number of pending entries is known, so the scan can stop as soon as it
            // has found all of them.
            let (count, first) = self.value.consumer_pending_summary(group, consumer);
            (missing, from) = (missing.min(count), from.max(first));
        }
        self.load_some_pending(cx, group, (from, range.to), |pending| {
            let is_wanted =
                missing > 0 && range.matches_filters(pending.consumer, pending.delivered_at);
            missing -= usize::from(is_wanted);
            (is_wanted, missing > 0)
        })
    }

    /// Loads a group, all of its consumers, and each consumer's first `count` pending entries. This
    /// necessarily includes the first `count` pending entries of the group as a whole.
    pub(super) fn load_pending_per_consumer(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
        count: usize,
    ) -> CommandResult {
        self.load_consumers(cx, group)?;
        let counts = self.value.group(group).map(Group::pending_counts).unwrap_or_default();
        let mut missing: usize = counts.into_iter().map(|own| own.min(count)).sum();
        let mut found = HashMap::<Vec<u8>, usize>::new();
        self.load_some_pending(cx, group, (StreamId::MIN, StreamId::MAX), |pending| {
            let own = found.entry(pending.consumer.to_vec()).or_default();
            *own += 1;
            let is_wanted = missing > 0 && *own <= count;
            missing -= usize::from(is_wanted);
            (is_wanted, missing > 0)
        })
    }

    /// Loads a group and selected pending entries with IDs in `from..=to`. For each entry, `choose`
    /// returns whether to load it and whether to continue.
    fn load_some_pending(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
        (from, to): (StreamId, StreamId),
        mut choose: impl FnMut(&PendingElement<'_>) -> (bool, bool),
    ) -> CommandResult {
        self.load_group(cx, group)?;
        let Some((id, list)) = self.stored_list(group) else { return Ok(()) };
        if from > to {
            return Ok(());
        }
        let (from, to) = list.entry_key_range(from, to);
        let mut elements = Elements::open_stream(cx, id);
        let mut walk =
            elements.range_cursor(CollectionPart::Stream, &from, Some(&to), ListEnd::Left);
        let mut found = Vec::new();
        while let Some(element) = walk.next(&mut elements)? {
            let pending = PendingElement::decode(element.value).ok_or(MALFORMED)?;
            let (is_wanted, goes_on) = choose(&pending);
            if is_wanted {
                found.push((element.suffix().to_vec(), element.value.to_vec()));
            }
            if !goes_on {
                break;
            }
        }
        self.insert_pending(cx, group, found)
    }

    /// Adds pending entries read from the store to the in-memory stream, loading their consumers
    /// first.
    fn insert_pending(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
        found: Vec<(Vec<u8>, Vec<u8>)>,
    ) -> CommandResult {
        let mut consumers = BTreeSet::new();
        for (_, value) in &found {
            consumers.insert(PendingElement::decode(value).ok_or(MALFORMED)?.consumer);
        }
        consumers.into_iter().try_for_each(|name| self.load_consumer(cx, group, name))?;
        found.into_iter().try_for_each(|(suffix, value)| self.insert_value(suffix, value))
    }

    /// Loads a group and up to `range.count` idle pending entries, least recently delivered first.
    /// If none is idle, loads only the least recently delivered entry.
    pub(super) fn load_idle_pending_entries(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
        range: &PendingRange<'_>,
    ) -> CommandResult {
        self.load_group(cx, group)?;
        let Some((id, list)) = self.stored_list(group) else { return Ok(()) };
        let PendingRange { count, min_idle, now, .. } = *range;
        let mut elements = Elements::open_stream(cx, id);
        if self.value.group(group).is_some_and(|group| group.is_ordered) {
            let (from, to) = list.delivery_key_range();
            let mut walk =
                elements.range_cursor(CollectionPart::Stream, &from, Some(&to), ListEnd::Left);
            let mut ids = Vec::new();
            while ids.len() < count
                && let Some(element) = walk.next(&mut elements)?
            {
                let Some(ElementKey::Delivery(_, at, id)) = ElementKey::parse(element.suffix())
                else {
                    return Err(MALFORMED);
                };
                if !ids.is_empty() && !is_idle(at, min_idle, now) {
                    break;
                }
                ids.push(id);
            }
            return self.load_pending_entries_by_id(cx, group, &ids);
        }
        let (from, to) = list.entry_key_range(StreamId::MIN, StreamId::MAX);
        let mut walk =
            elements.range_cursor(CollectionPart::Stream, &from, Some(&to), ListEnd::Left);
        // `oldest` holds the earliest-delivered pending entries seen so far, sorted by delivery
        // time.
        let mut oldest = BTreeSet::new();
        let mut all = Vec::new();
        while let Some(element) = walk.next(&mut elements)? {
            let Some(ElementKey::Pending(_, id)) = ElementKey::parse(element.suffix()) else {
                return Err(MALFORMED);
            };
            let pending = PendingElement::decode(element.value).ok_or(MALFORMED)?;
            if all.len() <= MOST_ORDERED_AT_ONCE {
                all.push((pending.delivered_at, id));
            }
            oldest.insert((pending.delivered_at, id));
            let is_newest_idle = oldest.last().is_some_and(|(at, _)| is_idle(*at, min_idle, now));
            if oldest.len() > count || (oldest.len() > 1 && !is_newest_idle) {
                oldest.pop_last();
            }
        }
        if all.len() <= MOST_ORDERED_AT_ONCE {
            self.build_delivery_index(group, &all);
        }
        let ids: Vec<StreamId> = oldest.into_iter().map(|(_, id)| id).collect();
        self.load_pending_entries_by_id(cx, group, &ids)
    }

    /// Builds an index of a group's pending entries by delivery time, so that later commands can
    /// find the oldest ones without a scan.
    fn build_delivery_index(&mut self, group: &[u8], all: &[(i64, StreamId)]) {
        let Some(list) = self.value.pending_list(group) else { return };
        let Some(large) = &mut self.large else { return };
        if group.len() > MAX_INDEXED_GROUP_NAME_LENGTH {
            return;
        }
        for (at, id) in all {
            // Skip the pending entries that are loaded. Their records in the delivery-time index
            // are generated when the stream is saved.
            if !large.loaded.contains_key(&ElementKey::Pending(list, *id).key_suffix()) {
                large.added.insert(ElementKey::Delivery(list, *at, *id).key_suffix());
            }
        }
        self.value.enable_delivery_index(group);
    }

    /// Loads a group and its pending entries with the given IDs.
    pub(super) fn load_pending_entries_by_id(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
        ids: &[StreamId],
    ) -> CommandResult {
        self.load_group(cx, group)?;
        let Some(LargeStreamElements { id: collection, loaded, .. }) = &self.large else {
            return Ok(());
        };
        let Some(list) = self.value.pending_list(group) else { return Ok(()) };
        let mut elements = Elements::open_stream(cx, *collection);
        let mut found = Vec::new();
        for id in ids {
            let suffix = ElementKey::Pending(list, *id).key_suffix();
            if !loaded.contains_key(&suffix)
                && let Some(value) = elements.get(CollectionPart::Stream, &suffix)?
            {
                found.push((suffix, value));
            }
        }
        self.insert_pending(cx, group, found)
    }

    /// Loads at least those pending entries of a loaded group that have the given IDs. A pending
    /// list that is shorter than `ids` is loaded whole, so that many groups with few pending
    /// entries do not each cost a lookup per ID.
    pub(super) fn load_references(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
        ids: &[StreamId],
    ) -> CommandResult {
        if ids.len() > 1 && self.stored_in_list(cx, group)? < ids.len() {
            return self
                .load_some_pending(cx, group, (StreamId::MIN, StreamId::MAX), |_| (true, true));
        }
        self.load_pending_entries_by_id(cx, group, ids)
    }

    /// Loads a group with all its consumers and its first and last pending entries.
    pub(super) fn load_pending_summary(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
    ) -> CommandResult {
        self.load_consumers(cx, group)?;
        let Some((id, list)) = self.stored_list(group) else { return Ok(()) };
        let (from, to) = list.entry_key_range(StreamId::MIN, StreamId::MAX);
        let mut elements = Elements::open_stream(cx, id);
        for end in [ListEnd::Left, ListEnd::Right] {
            let walk = elements.range_cursor(CollectionPart::Stream, &from, Some(&to), end);
            let Some(element) = walk.first(&mut elements)? else { break };
            self.insert(element)?;
        }
        Ok(())
    }

    /// Removes a group with its consumers and pending entries, and returns whether it existed.
    /// Nothing needs to be loaded beforehand.
    pub fn remove_group(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
    ) -> Result<bool, CommandError> {
        self.load_group(cx, group)?;
        let mut groups = self.groups()?;
        let existed = groups.remove(group).is_some();
        if existed {
            self.remove_pending_list(cx, group)?;
            self.value.set_groups(&groups);
        }
        Ok(existed)
    }

    /// Removes a consumer and returns how many pending entries it had, or `None` if it does not
    /// exist. Nothing needs to be loaded beforehand.
    pub fn remove_consumer(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
        consumer: &[u8],
    ) -> Result<Option<usize>, CommandError> {
        self.load_for_removal(cx, group, consumer)?;
        let mut groups = self.take_groups()?;
        let pending = groups.get_mut(group).and_then(|group| {
            let index = group.find_consumer(consumer).ok()?;
            Some(group.remove_consumer_at(index))
        });
        self.value.restore_groups(groups);
        Ok(pending)
    }

    /// Marks all consumers and pending entries of a loaded group for background removal. The caller
    /// must also remove the group or give it a new generation.
    fn remove_pending_list(&mut self, cx: &mut Context<'_, '_>, group: &[u8]) -> CommandResult {
        if self.stored_in_list(cx, group)? > 0
            && let Some(list) = self.value.pending_list(group)
            && let Some(large) = &mut self.large
        {
            large.added.insert(ElementKey::Removed(list).key_suffix());
        }
        Ok(())
    }

    /// Returns the number of stored elements that hold the consumers and pending entries of
    /// `group`, which must be loaded.
    fn stored_in_list(
        &self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
    ) -> Result<usize, CommandError> {
        let Some((id, list)) = self.stored_list(group) else { return Ok(0) };
        let (from, to) = list.key_range();
        let mut elements = Elements::open_stream(cx, id);
        Ok(elements.count_in_suffix_range(CollectionPart::Stream, &from, Some(&to))? as usize)
    }

    /// Loads the pending entries of a consumer that is about to be removed. If the other consumers
    /// have far fewer pending entries, this loads their entries instead and moves them to a new
    /// pending list, which is cheaper.
    fn load_for_removal(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
        consumer: &[u8],
    ) -> CommandResult {
        self.load_consumer(cx, group, consumer)?;
        let (own, _) = self.value.consumer_pending_summary(group, consumer);
        if own == 0 {
            return Ok(());
        }
        // Either remove this consumer's pending entries or move all the others to a new list,
        // whichever is cheaper. Moving an entry writes two elements, so it costs twice as much as
        // removing one.
        if own <= MAX_REMOVED_WITHOUT_COUNTING
            || own <= 2 * self.stored_in_list(cx, group)?.saturating_sub(own + 1) + 2
        {
            let range = PendingRange { consumer: Some(consumer), ..PendingRange::ALL };
            return self.load_pending_entries(cx, group, &range);
        }
        self.load_consumers(cx, group)?;
        let count = self.value.group(group).map_or(0, Group::pending_count) - own;
        let range = PendingRange { count, except: Some(consumer), ..PendingRange::ALL };
        self.load_pending_entries(cx, group, &range)?;
        self.remove_pending_list(cx, group)?;
        self.value.set_group_generation(group, random());
        Ok(())
    }
}
