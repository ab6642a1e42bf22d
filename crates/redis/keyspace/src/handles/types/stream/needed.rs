//! Specifies which parts of a stream a command must load before using them.

use aryavarth_types::list::ListEnd;
use aryavarth_types::stream::StreamId;

use super::producers::count_producers_and_messages;
use super::{PendingRange, StreamEditor};
use crate::Context;
use crate::error::CommandResult;

/// Selects up to `count` entries with IDs in `from..=to`, starting from the given end.
#[derive(Clone, Copy, Debug)]
pub struct EntryRange {
    pub from: StreamId,
    pub to: StreamId,
    pub count: usize,
    pub end: ListEnd,
}

impl EntryRange {
    /// Selects the first `count` entries whose IDs are at least `from`.
    pub fn starting_at(from: StreamId, count: usize) -> EntryRange {
        EntryRange { from, to: StreamId::MAX, count, end: ListEnd::Left }
    }
}

/// A part of a stream that a command must load in order to read or modify it.
///
/// Only the length, `last_id`, `max_deleted_id` and `entries_added` are always present. Everything
/// else follows these rules:
///
/// 1. Load whatever you read, change or remove, and load an ID or name before adding it, because it
///    may already exist. Test with a large stream, because only there does a part that was not
///    loaded appear to be missing.
/// 2. More may be loaded than you asked for, so filter by ID or name again.
/// 3. Load groups, consumers and pending entries before `StreamEditor::groups` copies them. Entries
///    can be loaded at any time.
///
/// If a variant's first field is a `&[u8]`, it names a group, which is loaded too. A pending entry
/// is loaded with its consumer, but without the stream entry that it refers to.
#[derive(Clone, Copy, Debug)]
pub enum StreamLoadScope<'n> {
    /// The first entry, which a [`StreamBounds`](aryavarth_types::stream::StreamBounds) also needs
    /// to compute a group's lag.
    FirstEntry,
    LastEntry,
    /// Entries that the command may delete.
    Deleted(&'n [StreamId]),
    Range(EntryRange),
    /// A group without its consumers and pending entries.
    Group(&'n [u8]),
    /// All groups, without their consumers and pending entries.
    Groups,
    /// All groups, with their consumer and pending entry counts.
    GroupTotals,
    /// One named consumer of a group, with its pending entry count.
    Consumer(&'n [u8], &'n [u8]),
    /// All consumers of a group, with their pending entry counts.
    Consumers(&'n [u8]),
    Pending(&'n [u8], &'n [StreamId]),
    PendingRange(&'n [u8], &'n PendingRange<'n>),
    /// All consumers of a group, and its first and last pending entries.
    PendingEnds(&'n [u8]),
    /// All groups and consumers. For each of them, the first pending entries are loaded too, up to
    /// the given number.
    FirstPending(usize),
    /// All groups, with any pending entries that refer to the given IDs.
    References(&'n [StreamId]),
    /// The number of idempotent producers, and the number of their messages that have not expired
    /// by the given Unix time.
    MessageTotals(u64),
}

impl StreamEditor {
    /// Loads a part of the stream into `value`, if it exists, without overwriting the command's
    /// changes.
    #[inline]
    pub fn load(&mut self, cx: &mut Context<'_, '_>, needed: StreamLoadScope<'_>) -> CommandResult {
        match needed {
            StreamLoadScope::FirstEntry => self.load_first_entry(cx),
            StreamLoadScope::LastEntry => self.load_last_entry(cx),
            StreamLoadScope::Deleted(ids) => self.load_for_deletion(cx, ids),
            StreamLoadScope::Range(range) => self.load_range(cx, range),
            StreamLoadScope::Group(group) => self.load_group(cx, group),
            StreamLoadScope::MessageTotals(now) => count_producers_and_messages(self, cx, now),
            StreamLoadScope::Groups => self.load_groups(cx),
            StreamLoadScope::GroupTotals => {
                self.each_group(cx, StreamEditor::count_consumers_and_pending)
            }
            StreamLoadScope::Consumer(group, name) => self.load_consumer(cx, group, name),
            StreamLoadScope::Consumers(group) => self.load_consumers(cx, group),
            StreamLoadScope::Pending(group, ids) => self.load_pending_entries_by_id(cx, group, ids),
            StreamLoadScope::PendingRange(group, range) => {
                self.load_pending_entries(cx, group, range)
            }
            StreamLoadScope::PendingEnds(group) => self.load_pending_summary(cx, group),
            StreamLoadScope::FirstPending(count) => self.each_group(cx, |stream, cx, group| {
                stream.load_pending_per_consumer(cx, group, count)
            }),
            StreamLoadScope::References(ids) => {
                self.each_group(cx, |stream, cx, group| stream.load_references(cx, group, ids))
            }
        }
    }

    /// Loads all groups, and calls `load` with the name of each.
    fn each_group(
        &mut self,
        cx: &mut Context<'_, '_>,
        load: impl Fn(&mut StreamEditor, &mut Context<'_, '_>, &[u8]) -> CommandResult,
    ) -> CommandResult {
        self.load_groups(cx)?;
        self.value.group_names().iter().try_for_each(|group| load(self, cx, group))
    }
}
