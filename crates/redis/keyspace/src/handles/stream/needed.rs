//! What a command must load of a stream before it uses it.

use aryavarth_types::list::End;
use aryavarth_types::stream::StreamId;

use super::producers::count_messages;
use super::{OpenStream, PendingRange};
use crate::Context;
use crate::error::CommandResult;

/// Up to `count` entries from one id to another, both included, beginning at an end.
#[derive(Clone, Copy, Debug)]
pub struct EntryRange {
    pub from: StreamId,
    pub to: StreamId,
    pub count: usize,
    pub end: End,
}

impl EntryRange {
    /// The first `count` entries from an id on.
    pub fn starting_at(from: StreamId, count: usize) -> EntryRange {
        EntryRange { from, to: StreamId::MAX, count, end: End::Left }
    }
}

/// A part of a stream that a command reads or changes.
///
/// Only the length, `last_id`, `max_deleted_id` and `entries_added` are always present. For all
/// else:
///
/// 1. Load what you read, change or remove. Also load an id or a name before you add it, as it may
///    exist. What was not loaded looks absent, but only in a large stream: test with one.
/// 2. More than you asked for may be present, so select by id or name again.
/// 3. Load groups, consumers and pending entries before `OpenStream::groups` copies them. Entries
///    can be loaded at any time.
///
/// A variant that begins with `&[u8]` names a group, and loads that group too. A pending
/// entry comes with its consumer, but without the entry that it refers to.
#[derive(Clone, Copy, Debug)]
pub enum Needed<'n> {
    /// Also needed for an [`Extent`](aryavarth_types::stream::Extent), which computes the lag.
    FirstEntry,
    LastEntry,
    /// Entries that the command may delete.
    Deleted(&'n [StreamId]),
    Range(EntryRange),
    /// A group without its consumers and pending entries.
    Group(&'n [u8]),
    /// All groups, in the same way.
    Groups,
    /// All groups, with the numbers of their consumers and pending entries.
    GroupTotals,
    /// The consumer with this name, and the number of its pending entries.
    Consumer(&'n [u8], &'n [u8]),
    /// All consumers, in the same way.
    Consumers(&'n [u8]),
    Pending(&'n [u8], &'n [StreamId]),
    PendingRange(&'n [u8], &'n PendingRange<'n>),
    /// All consumers, and the first and the last pending entry.
    PendingEnds(&'n [u8]),
    /// All groups and consumers, with the first so many pending entries of each.
    FirstPending(usize),
    /// All groups, with their pending entries that have these ids.
    References(&'n [StreamId]),
    /// The numbers of idempotent producers and their messages at this time of day.
    MessageTotals(u64),
}

impl OpenStream {
    /// Adds a part of the stream to `value`, if it exists. Keeps the changes of the command.
    #[inline]
    pub fn load(&mut self, cx: &mut Context<'_, '_>, needed: Needed<'_>) -> CommandResult {
        match needed {
            Needed::FirstEntry => self.load_first(cx),
            Needed::LastEntry => self.load_last(cx),
            Needed::Deleted(ids) => self.load_deleted(cx, ids),
            Needed::Range(range) => self.load_range(cx, range),
            Needed::Group(group) => self.load_group(cx, group),
            Needed::MessageTotals(now) => count_messages(self, cx, now),
            Needed::Groups => self.load_groups(cx),
            Needed::GroupTotals => self.each_group(cx, OpenStream::count_group),
            Needed::Consumer(group, name) => self.load_consumer(cx, group, name),
            Needed::Consumers(group) => self.load_consumers(cx, group),
            Needed::Pending(group, ids) => self.load_pending_ids(cx, group, ids),
            Needed::PendingRange(group, range) => self.load_pending(cx, group, range),
            Needed::PendingEnds(group) => self.load_pending_ends(cx, group),
            Needed::FirstPending(count) => {
                self.each_group(cx, |stream, cx, group| stream.load_first_pending(cx, group, count))
            }
            Needed::References(ids) => {
                self.each_group(cx, |stream, cx, group| stream.load_pending_ids(cx, group, ids))
            }
        }
    }

    /// Loads all groups, and calls `load` with the name of each.
    fn each_group(
        &mut self,
        cx: &mut Context<'_, '_>,
        load: impl Fn(&mut OpenStream, &mut Context<'_, '_>, &[u8]) -> CommandResult,
    ) -> CommandResult {
        self.load_groups(cx)?;
        self.value.group_names().iter().try_for_each(|group| load(self, cx, group))
    }
}
