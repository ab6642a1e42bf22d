//! Adds a fragment of consumer groups and idempotent producers to a stream. Backups and loads use
//! this to restore state that is too large for one command.

use aryavarth_types::rdb::{self, ConsumerGroup, MAX_FRAGMENT_ITEMS};
use aryavarth_types::stream::{
    Group, IdempotentProducers, RELEASE_COUNTER_LIMIT, RELEASED_ENTRY_HOLDER, StreamId,
};

use super::producers::look_up_message;
use super::{StreamEditor, StreamHandle};
use crate::error::{CommandError, CommandResult};
use crate::random::random;

impl StreamHandle<'_, '_, '_> {
    /// Adds the groups, consumers, pending entries and messages of a validated `fragment`. Existing
    /// groups and consumers keep their positions and timestamps.
    pub(in crate::handles) fn merge_groups(&mut self, fragment: rdb::Stream) -> CommandResult {
        let sizes = fragment.groups.iter().map(|it| 1 + it.consumers.len() + it.pending.len());
        let items = sizes.sum::<usize>() + fragment.producers.as_ref().map_or(0, |it| it.ids.len());
        if items > MAX_FRAGMENT_ITEMS || !fragment.entries.is_empty() {
            return Err(CommandError::from_reason(format!(
                "MERGEGROUPS needs a stream without entries, and with at most {MAX_FRAGMENT_ITEMS} \
                 groups, consumers, pending entries and messages"
            )));
        }
        let mut found = self.open()?.ok_or(CommandError::NoSuchKey)?;
        for group in &fragment.groups {
            self.load_for_merge(&mut found, group)?;
        }
        // Each stored pending entry repeats the names of its group and its consumer.
        let names = fragment.groups.iter().flat_map(|group| {
            let owners = group.pending.iter().map(move |entry| &group.consumers[entry.consumer]);
            owners.map(move |owner| group.name.len() + owner.name.len())
        });
        self.cx.charge_write(names.sum())?;
        let mut groups = found.take_groups()?;
        for group in &fragment.groups {
            let merged = groups.entry(group.name.clone()).or_insert_with(|| Group {
                last_id: stream_id(group.last_id),
                entries_read: group.entries_read,
                generation: random(),
                ..Group::default()
            });
            merged.merge_fragment(group);
        }
        found.value.restore_groups(groups);
        if let Some(producers) = fragment.producers {
            self.merge_producers(&mut found, *producers)?;
        }
        found.save(self.cx, self.key, None)
    }

    fn load_for_merge(&mut self, found: &mut StreamEditor, group: &ConsumerGroup) -> CommandResult {
        found.load_consumer(self.cx, &group.name, RELEASED_ENTRY_HOLDER)?;
        for consumer in &group.consumers {
            found.load_consumer(self.cx, &group.name, &consumer.name)?;
        }
        for entry in
            group.pending.iter().filter(|it| it.delivered_at < RELEASE_COUNTER_LIMIT as u64)
        {
            self.load_for_replicas(found, stream_id(entry.id))?;
        }
        let ids: Vec<StreamId> = group.pending.iter().map(|it| stream_id(it.id)).collect();
        found.load_pending_entries_by_id(self.cx, &group.name, &ids)
    }

    fn merge_producers(
        &mut self,
        found: &mut StreamEditor,
        new: IdempotentProducers,
    ) -> CommandResult {
        for (message, id) in &new.ids {
            look_up_message(found, self.cx, message, 0)?;
            self.load_for_replicas(found, *id)?;
        }
        let producers = found.value.producers.get_or_insert_default();
        if producers.retention != new.retention {
            producers.set_retention(new.retention);
        }
        producers.added = new.added;
        producers.duplicates = new.duplicates;
        producers.ids.extend(new.ids);
        Ok(())
    }

    /// Loads the entry to which a message or a released pending entry refers, if the change is
    /// replicated. Otherwise it would appear deleted, and replicas would receive the whole stream.
    fn load_for_replicas(&mut self, found: &mut StreamEditor, id: StreamId) -> CommandResult {
        if found.unchanged.is_some() {
            found.load_entry(self.cx, id)?;
        }
        Ok(())
    }
}

fn stream_id(id: rdb::EntryId) -> StreamId {
    StreamId::new(id.millis, id.number)
}
