//! Splits the consumer groups and idempotent producers of a stream into commands of bounded size.
//!
//! This state can be far larger than the stream's entries, because every group has its own pending
//! list. No Redis command restores a part of it exactly, so it is sent as *fragments*: `DUMP`
//! payloads of streams without entries, which `RESTORE … MERGEGROUPS` adds to an existing stream.
//!
//! Merging never changes a group or consumer that already exists. A fragment can therefore name the
//! owner of a pending entry without knowing that consumer's timestamps.

use std::collections::BTreeMap;

use aryavarth_resp::{Args, Command, cmd};

use super::object::{Consumer, ConsumerGroup, Object, PendingEntry, Stream};
use super::write::encode_lossless;
use crate::stream::{IdempotentMessage, IdempotentProducers, MAX_GROUP_NAME_LENGTH, StreamId};

/// Number of items after which a fragment is complete.
const ITEMS: usize = 1000;
/// Total length of the stored names after which a fragment is complete, in bytes.
const NAME_BYTES: usize = 256 << 10;
/// Maximum number of groups, consumers, pending entries and messages in a fragment. A fragment may
/// repeat one group, and one consumer for each pending entry.
pub const MAX_FRAGMENT_ITEMS: usize = 2 * ITEMS + 1;

/// Returns whether a command adds a fragment. Unlike any other `RESTORE`, it does not overwrite its
/// key.
pub fn is_fragment_command(words: Args<'_>) -> bool {
    words.len() == 5
        && words.matches_keyword(0, "RESTORE")
        && &words[2] == b"0"
        && words.matches_keyword(4, "MERGEGROUPS")
}

/// Collects the state of a stream into fragments. Each `add` method returns the command for the
/// previous fragment if the new item did not fit into it.
#[derive(Default)]
pub(crate) struct FragmentBuilder {
    key: Vec<u8>,
    groups: Vec<ConsumerGroup>,
    /// The index of each consumer of the last group, by name.
    consumers: BTreeMap<Vec<u8>, usize>,
    /// The settings and counters of the producers, and the messages of the current fragment.
    pub producers: IdempotentProducers,
    items: usize,
    name_bytes: usize,
}

impl FragmentBuilder {
    pub fn new(key: &[u8]) -> FragmentBuilder {
        FragmentBuilder { key: key.to_vec(), ..FragmentBuilder::default() }
    }

    /// Adds an empty group, to which the following consumers and pending entries belong.
    pub fn add_group(&mut self, group: ConsumerGroup) -> Option<Command> {
        let complete = self.make_room(group.name.len());
        self.groups.push(group);
        self.consumers.clear();
        complete
    }

    pub fn add_consumer(&mut self, consumer: Consumer) -> Option<Command> {
        let complete = self.make_room(self.stored_name_length(&consumer.name));
        self.insert_consumer(consumer);
        complete
    }

    /// Adds a pending entry of the consumer `owner`, ignoring the entry's consumer index.
    pub fn add_pending(&mut self, owner: &[u8], entry: PendingEntry) -> Option<Command> {
        let complete = self.make_room(self.stored_name_length(owner));
        let consumer = self.consumers.get(owner).copied().unwrap_or_else(|| {
            self.insert_consumer(Consumer { name: owner.to_vec(), seen_at: 0, active_at: None })
        });
        self.last_group().pending.push(PendingEntry { consumer, ..entry });
        complete
    }

    pub fn add_message(&mut self, message: IdempotentMessage, id: StreamId) -> Option<Command> {
        let complete = self.make_room(message.producer.len() + message.name.len());
        self.producers.ids.insert(message, id);
        complete
    }

    /// Returns the command for the current fragment, and starts the next fragment.
    pub fn finish_fragment(&mut self) -> Command {
        let mut groups = std::mem::take(&mut self.groups);
        groups.iter_mut().for_each(|group| group.pending.sort_unstable_by_key(|it| it.id));
        let continued = groups.last();
        self.groups.extend(
            continued.map(|it| ConsumerGroup::empty(it.name.clone(), it.last_id, it.entries_read)),
        );
        self.consumers.clear();
        self.items = 0;
        self.name_bytes = 0;
        let ids = std::mem::take(&mut self.producers.ids);
        let producers = Some(Box::new(IdempotentProducers { ids, ..self.producers }));
        let fragment = Object::Stream(Stream { groups, producers, ..Stream::default() });
        let restore = cmd("RESTORE").arg(&self.key).number_arg(0);
        restore.arg(encode_lossless(&fragment)).arg("MERGEGROUPS")
    }

    fn make_room(&mut self, name_length: usize) -> Option<Command> {
        let is_full = self.items >= ITEMS || self.name_bytes >= NAME_BYTES;
        let complete = is_full.then(|| self.finish_fragment());
        self.items += 1;
        self.name_bytes += name_length;
        complete
    }

    /// Returns the length of the names that the store repeats in each element of a consumer. Names
    /// that do not fit into an element are not repeated, because their stream is a single record.
    fn stored_name_length(&self, consumer: &[u8]) -> usize {
        let length = consumer.len() + self.groups.last().map_or(0, |group| group.name.len());
        if length <= MAX_GROUP_NAME_LENGTH { length } else { 0 }
    }

    fn insert_consumer(&mut self, consumer: Consumer) -> usize {
        let index = self.last_group().consumers.len();
        self.name_bytes += consumer.name.len();
        self.consumers.insert(consumer.name.clone(), index);
        self.last_group().consumers.push(consumer);
        index
    }

    fn last_group(&mut self) -> &mut ConsumerGroup {
        self.groups.last_mut().expect("a group precedes its consumers and pending entries")
    }
}
