//! Checks that the [elements](super::elements) of a large stream are mutually consistent.

use std::collections::{BTreeMap, BTreeSet};

use super::elements::decode_consumer;
use super::{
    Block, ElementKey, MessageIndexKind, PendingElement, PendingList, Stream, StreamId, group,
};
use crate::elements::{CollectionInconsistency, MultisetChecksum, ensure_consistent};

const MALFORMED: CollectionInconsistency = "it has a malformed element";

/// Running totals for checking a large stream's consistency. Elements must be added in key order.
#[derive(Default)]
pub(crate) struct StreamConsistencyCheck {
    /// The entry and block counts recorded in the stream's state element.
    state: Option<(usize, usize)>,
    entries: usize,
    blocks: usize,
    last_id: Option<StreamId>,
    /// The current block, assembled from the pieces seen so far.
    block: Option<Block<'static>>,
    /// Each group's generation, and whether it indexes its pending entries by delivery time.
    groups: BTreeMap<Vec<u8>, (u64, bool)>,
    /// A checksum that verifies that each consumer's pending count matches its actual pending
    /// entries.
    owners: MultisetChecksum,
    /// A checksum that verifies that the delivery time index matches the pending entries.
    deliveries: MultisetChecksum,
    /// A checksum that verifies that the idempotent producers' messages match their two secondary
    /// indexes.
    messages: MultisetChecksum,
    /// The names and generations of orphaned pending lists, which have neither a group nor a
    /// tombstone.
    unowned: BTreeSet<(Vec<u8>, u64)>,
}

impl StreamConsistencyCheck {
    pub(crate) fn add(
        &mut self,
        suffix: &[u8],
        value: &[u8],
    ) -> Result<(), CollectionInconsistency> {
        match ElementKey::parse(suffix).ok_or(MALFORMED)? {
            ElementKey::State => {
                let state = Stream::from_encoded_state(value).ok_or(MALFORMED)?;
                self.state = Some((state.count(), state.block_count()));
            }
            ElementKey::Block(first_id) => {
                self.add_piece(Block::from_element(first_id, value).ok_or(MALFORMED)?)?;
            }
            ElementKey::Group(name) => {
                let group = group::decode_group_record(value).ok_or(MALFORMED)?;
                self.groups.insert(name.to_vec(), (group.generation, group.is_ordered));
            }
            ElementKey::Consumer(list, name) if self.is_current(list) => {
                let pending = decode_consumer(name, value).ok_or(MALFORMED)?.not_loaded;
                self.owners.add(&[list.group, &[0], name], pending as u64);
            }
            ElementKey::Pending(list, id) if self.is_current(list) => {
                let pending = PendingElement::decode(value).ok_or(MALFORMED)?;
                self.owners.subtract(&[list.group, &[0], pending.consumer]);
                if self.groups.get(list.group).is_some_and(|(_, is_ordered)| *is_ordered) {
                    let delivery = ElementKey::Delivery(list, pending.delivered_at, id);
                    self.deliveries.add(&[&delivery.key_suffix()], 1);
                }
            }
            ElementKey::Delivery(list, ..) if self.is_current(list) => {
                self.deliveries.subtract(&[suffix]);
            }
            ElementKey::Consumer(list, _)
            | ElementKey::Pending(list, _)
            | ElementKey::Delivery(list, ..) => {
                self.unowned.insert((list.group.to_vec(), list.generation));
            }
            ElementKey::Sent(MessageIndexKind::Name, sent) => {
                let sent = sent.with_value(MessageIndexKind::Name, value).ok_or(MALFORMED)?;
                for by in [MessageIndexKind::Producer, MessageIndexKind::Age] {
                    self.messages.add(&[&sent.key_suffix(by)], 1);
                }
            }
            ElementKey::Sent(..) => self.messages.subtract(&[suffix]),
            ElementKey::Removed(list) => {
                self.unowned.remove(&(list.group.to_vec(), list.generation));
            }
        }
        Ok(())
    }

    fn add_piece(&mut self, piece: Block<'_>) -> Result<(), CollectionInconsistency> {
        ensure_consistent(self.last_id < Some(piece.first_id), "its blocks of entries overlap")?;
        self.last_id = piece.live_entries().last().map(|entry| entry.id).or(self.last_id);
        self.entries += piece.live_entry_count();
        if !piece.is_first_piece() {
            let joined = self.block.as_mut().and_then(|block| block.join(&piece));
            return joined.ok_or("a piece of a block of entries is missing");
        }
        self.check_block()?;
        (self.block, self.blocks) = (Some(piece.into_owned()), self.blocks + 1);
        Ok(())
    }

    fn check_block(&self) -> Result<(), CollectionInconsistency> {
        ensure_consistent(
            self.block.as_ref().is_none_or(|block| block.live_entry_count() > 0),
            "it has an empty block",
        )
    }

    /// Returns whether the pending list belongs to the current generation of an existing group.
    fn is_current(&self, list: PendingList<'_>) -> bool {
        self.groups.get(list.group).is_some_and(|(generation, _)| *generation == list.generation)
    }

    pub(crate) fn finish(self) -> Result<(), CollectionInconsistency> {
        let has_all = self.state.ok_or("its counters are missing")? == (self.entries, self.blocks);
        ensure_consistent(has_all, "its length differs from the number of its entries")?;
        self.check_block()?;
        ensure_consistent(self.unowned.is_empty(), "it has pending entries of no group")?;
        ensure_consistent(
            self.messages.is_zero(),
            "the messages of its producers and their indexes differ",
        )?;
        ensure_consistent(self.owners.is_zero(), "its consumers and its pending entries differ")?;
        ensure_consistent(
            self.deliveries.is_zero(),
            "its pending entries and their index by time differ",
        )
    }
}
