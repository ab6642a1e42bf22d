//! Generates the commands that replicate a change to a stream. They are derived by comparing the
//! stream's state before and after the change.
//!
//! ```text
//!  entries     XADD with its id, XTRIM MAXLEN, XDEL; XSETID if the counters still differ
//!  groups      XGROUP CREATE, DESTROY, SETID, CREATECONSUMER, DELCONSUMER
//!  pending     XCLAIM … TIME … RETRYCOUNT … FORCE JUSTID, XACK; released entries have the consumer ""
//!  producers   XCFGSET, XIDMPRECORD
//! ```
//!
//! As in Redis, a replica does not learn when a consumer was last seen, and does not count
//! duplicate messages.

use std::collections::BTreeSet;

use aryavarth::UnixMillis;
use aryavarth_resp::{Command, cmd};
use aryavarth_types::stream::{DeletionPolicy, Group, IdempotentProducers, Stream, StreamId};

use super::ChangeDescription;
use crate::changes::records;
use crate::handles::stream::OriginalStream;

/// If trimming leaves gaps in a stream with at most this many entries, the whole stream is resent
/// to replicas. Longer streams are not resent, so their `max-deleted-entry-id` may differ on a
/// replica. The same applies to a short stream with large consumer groups.
const MAX_RESENT: usize = 1000;

impl ChangeDescription<'_> {
    /// Describes appending one entry without any other change to the stream.
    pub fn add_entry(&mut self, id: StreamId, fields: &[&[u8]]) {
        self.add_with_arguments(self.begin_command("XADD").arg(id.to_string()), fields);
    }

    /// Describes the changes that turn the `loaded` stream into `stream`.
    pub fn describe_stream_changes(&mut self, loaded: &OriginalStream, stream: &Stream<'_>) {
        let may_resend = stream.count() <= MAX_RESENT && !loaded.is_costly_to_resend;
        if let Some((id, fields)) = loaded.trimmed_new_entry.as_ref().filter(|_| !may_resend) {
            // `XIDMPRECORD` requires the entry to exist, so it must precede the trimming.
            self.add_with_arguments(self.begin_command("XADD").arg(id.to_string()), fields);
            self.change_producers(&loaded.stream, stream, Some(*id));
            self.change_entries(loaded, stream, Some(*id), may_resend);
        } else {
            self.change_entries(loaded, stream, None, may_resend);
            self.change_producers(&loaded.stream, stream, None);
        }
        let (Some(old), Some(new)) = (loaded.stream.groups(), stream.groups()) else {
            return self.abandon();
        };
        for name in old.keys().filter(|name| !new.contains_key(*name)) {
            self.add(self.begin_group("DESTROY", name));
        }
        for (name, group) in &new {
            let old = old.get(name);
            let position = |group: &Group| (group.last_id, group.entries_read);
            if old.map(position) != Some(position(group)) {
                let command =
                    self.begin_group(if old.is_some() { "SETID" } else { "CREATE" }, name);
                let read = group.entries_read.and_then(|read| i64::try_from(read).ok());
                let command = command.arg(group.last_id.to_string()).arg("ENTRIESREAD");
                self.add(command.arg(read.unwrap_or(-1).to_string()));
            }
            self.change_group(name, old.unwrap_or(&Group::default()), group, stream, may_resend);
        }
    }

    /// Describes the changes to the entries and counters. `sent` is the ID of an entry whose `XADD`
    /// has already been emitted, but which is no longer in the stream.
    fn change_entries(
        &mut self,
        OriginalStream { stream: old, trimming, .. }: &OriginalStream,
        new: &Stream<'_>,
        sent: Option<StreamId>,
        may_resend: bool,
    ) {
        // Track the counters that a replica will have after the commands emitted so far.
        let mut last_id = sent.unwrap_or(old.last_id);
        let mut added = old.entries_added.wrapping_add(u64::from(sent.is_some()));
        let mut deleted = old.max_deleted_id;
        let mut length = old.count() + usize::from(sent.is_some());
        let first = old.last_id.next().filter(|_| new.last_id > old.last_id);
        for entry in first.into_iter().flat_map(|first| new.range(first, StreamId::MAX)) {
            let add = self.begin_command("XADD").arg(entry.id.to_string());
            self.add_with_arguments(add, entry.fields().map(|field| field.text()));
            (last_id, added, length) = (entry.id, added.wrapping_add(1), length + 1);
        }
        if length != new.count() {
            let removed = match trimming {
                None => removed_ids(old, new),
                Some(DeletionPolicy::Acknowledged) => {
                    let mut removed = removed_ids(old, new);
                    removed.extend(sent);
                    let first = new.first().map(|it| it.id);
                    let has_gap = first.is_some_and(|first| removed.last() > Some(&first));
                    if has_gap { removed } else { BTreeSet::new() }
                }
                Some(_) => BTreeSet::new(),
            };
            match removed.last() {
                None => self
                    .add(self.begin_command("XTRIM").arg("MAXLEN").number_arg(new.count() as u64)),
                Some(last) => deleted = deleted.max(*last),
            }
            self.add_with_arguments(
                self.begin_command("XDEL"),
                removed.iter().map(StreamId::to_string),
            );
        }
        // `XSETID` cannot reset the highest deleted ID to 0-0, the value that means that no entry
        // has ever been deleted.
        if deleted != new.max_deleted_id && new.max_deleted_id == StreamId::MIN && may_resend {
            return self.abandon();
        }
        if (last_id, added, deleted) != (new.last_id, new.entries_added, new.max_deleted_id) {
            let set = self.begin_command("XSETID").arg(new.last_id.to_string());
            let set = set.arg("ENTRIESADDED").number_arg(new.entries_added.min(i64::MAX as u64));
            self.add(set.arg("MAXDELETEDID").arg(new.max_deleted_id.to_string()));
        }
    }

    fn change_producers(&mut self, old: &Stream<'_>, stream: &Stream<'_>, sent: Option<StreamId>) {
        let Some(new) = &stream.producers else { return };
        let unused = IdempotentProducers::default();
        let old = old.producers.as_deref().unwrap_or(&unused);
        if new.retention != old.retention {
            let set = self
                .begin_command("XCFGSET")
                .arg("IDMP-DURATION")
                .number_arg(new.retention.seconds);
            self.add(set.arg("IDMP-MAXSIZE").number_arg(new.retention.max_size));
        }
        for (message, id) in new.ids.iter().filter(|(it, id)| old.ids.get(it) != Some(id)) {
            // `XIDMPRECORD` requires the entry to exist, so it cannot be used if the command that
            // added the entry also trimmed it.
            if sent != Some(*id) && stream.entry(*id).is_none() {
                return self.abandon();
            }
            let record =
                self.begin_command("XIDMPRECORD").arg(&message.producer).arg(&message.name);
            self.add(record.arg(id.to_string()));
        }
    }

    /// Describes the changes to a group's consumers and pending entries.
    fn change_group(
        &mut self,
        name: &[u8],
        old: &Group,
        new: &Group,
        stream: &Stream<'_>,
        may_resend: bool,
    ) {
        for consumer in new
            .consumers
            .iter()
            .filter(|it| !it.holds_nacked_entries() && old.find_consumer(&it.name).is_err())
        {
            self.add(self.begin_group("CREATECONSUMER", name).arg(&consumer.name));
        }
        let changed = new.pending.iter().filter(|(id, _)| delivery(new, id) != delivery(old, id));
        let mut changed: Vec<_> = changed.collect();
        // Send released entries in the order in which they were released, because the replica
        // numbers them in order of arrival.
        changed.sort_by_key(|(_, pending)| pending.delivered_at);
        for (id, pending) in changed {
            let owner = new.owner(pending);
            let at = pending.delivered_at.max(0).unsigned_abs();
            // Redis treats `XCLAIM` on a deleted entry as an acknowledgement, so send the whole
            // stream instead.
            if owner.is_none() && stream.entry(*id).is_none() && may_resend {
                self.abandon();
            }
            if self.is_abandoned() {
                return;
            }
            let at = owner.map_or(at, |_| records::to_unix_millis(self.store, UnixMillis(at)));
            let claim =
                self.begin_command("XCLAIM").arg(name).arg(owner.unwrap_or_default()).arg("0");
            let claim = claim.arg(id.to_string()).arg("TIME").number_arg(at).arg("RETRYCOUNT");
            self.add(claim.arg(pending.deliveries.to_string()).arg("FORCE").arg("JUSTID"));
        }
        let acknowledged = old.pending.keys().filter(|id| !new.pending.contains_key(id));
        self.add_with_arguments(
            self.begin_command("XACK").arg(name),
            acknowledged.map(StreamId::to_string),
        );
        for consumer in old.consumers.iter().filter(|it| new.find_consumer(&it.name).is_err()) {
            self.add(self.begin_group("DELCONSUMER", name).arg(&consumer.name));
        }
    }

    fn begin_group(&self, subcommand: &str, group: &[u8]) -> Command {
        cmd("XGROUP").arg(subcommand).arg(self.key).arg(group)
    }
}

/// Returns a pending entry's consumer, last delivery time and delivery count.
fn delivery<'g>(group: &'g Group, id: &StreamId) -> Option<(&'g [u8], i64, i64)> {
    let pending = group.pending.get(id)?;
    let consumer = group.consumers.get(pending.consumer)?;
    Some((&consumer.name, pending.delivered_at, pending.deliveries))
}

/// Returns the IDs of the loaded entries that are in `old` but not in `new`.
fn removed_ids(old: &Stream<'_>, new: &Stream<'_>) -> BTreeSet<StreamId> {
    let ids = |stream: &Stream<'_>| -> BTreeSet<StreamId> {
        stream.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id).collect()
    };
    &ids(old) - &ids(new)
}
