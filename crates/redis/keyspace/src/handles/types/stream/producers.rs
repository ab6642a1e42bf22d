//! Idempotent stream producers, whose messages are added only once no matter how often they are
//! sent.
//!
//! An entry and the record of its message ID are written in the same batch. Each new message also
//! cleans up a few expired records.

use aryavarth_types::elements::{CollectionId, CollectionPart};
use aryavarth_types::list::ListEnd;
use aryavarth_types::stream::{
    IdempotentMessage, IdempotentProducers, MAX_MESSAGE_ID_LENGTH, MessageIndexKind,
    MessageRetention, ProducerCounts, RequestedId, StreamId, TrackedMessage,
};

use super::{MissingStreamPolicy, NewEntry, StreamEditor, StreamHandle, next_id};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::elements::Elements;

/// Maximum number of deduplication records to remove when a message is added. The maximum applies
/// separately to expired records and to records that exceed the size limit.
const REMOVED_AT_ONCE: usize = 4;

const NO_ENTRY: CommandError = CommandError::text("ERR No such message in stream");
const OTHER_ENTRY: CommandError =
    CommandError::text("ERR IID already exists for this producer with a different stream ID");

impl StreamHandle<'_, '_, '_> {
    /// Like [`add`](StreamHandle::add), but if `message` is a duplicate, returns the earlier
    /// entry's ID instead of adding a new entry.
    pub fn add_idempotent(
        &mut self,
        entry: &NewEntry<'_>,
        message: &IdempotentMessage,
    ) -> Result<Option<StreamId>, CommandError> {
        check_message(self.cx, message)?;
        // When a Redis primary replicates `XADD`, it sends an explicit ID for a new entry and `*`
        // for a duplicate. Trust the primary's decision instead of checking locally, because our
        // deduplication record may have expired in the meantime.
        let is_automatic = entry.id == RequestedId::Automatic;
        let is_repetition = is_automatic && self.cx.caller.sender.is_trusted();
        let mut found = match self.open()? {
            None if entry.missing == MissingStreamPolicy::Leave || is_repetition => {
                return Ok(None);
            }
            found => found.unwrap_or_default(),
        };
        let known = look_up_message(&mut found, self.cx, message, entry.now)?;
        if is_repetition || (is_automatic && known.is_some()) {
            let producers = producers_of(&mut found, self.cx);
            producers.duplicates = producers.duplicates.wrapping_add(1);
            return found.save(self.cx, self.key, None).map(|()| known);
        }
        let id = next_id(self.cx, &mut found, entry)?;
        track_message(&mut found, self.cx, message, id, entry.now)?;
        self.append(found, id, entry).map(Some)
    }

    /// Records that the entry `id` was produced by the given message. `now` is the current Unix
    /// time.
    pub fn record_message(
        &mut self,
        message: impl FnOnce() -> Result<IdempotentMessage, CommandError>,
        id: StreamId,
        now: u64,
    ) -> CommandResult {
        let mut found = self.open()?.ok_or(CommandError::NoSuchKey)?;
        let message = message()?;
        check_message(self.cx, &message)?;
        found.load_entry(self.cx, id)?;
        found.value.entry(id).ok_or(NO_ENTRY)?;
        match look_up_message(&mut found, self.cx, &message, now)? {
            Some(known) if known == id => return Ok(()),
            // Only a trusted sender, such as a primary, may reuse a message ID that is still known
            // here. The ID may already have expired according to the primary's clock.
            Some(_) if !self.cx.caller.sender.is_trusted() => return Err(OTHER_ENTRY),
            _ => track_message(&mut found, self.cx, &message, id, now)?,
        }
        found.save(self.cx, self.key, None)
    }

    /// Sets how long message IDs are retained for deduplication. Changing the retention discards
    /// all of them.
    pub fn set_dedup_retention(
        &mut self,
        change: impl FnOnce(MessageRetention) -> Result<MessageRetention, CommandError>,
    ) -> CommandResult {
        let mut found = self.open()?.ok_or(CommandError::NoSuchKey)?;
        let producers = producers_of(&mut found, self.cx);
        let retention = change(producers.retention)?;
        if retention == producers.retention {
            return Ok(());
        }
        producers.set_retention(retention);
        found.save(self.cx, self.key, None)
    }
}

/// Returns the stream's producer state, initializing it with the configured retention on first use.
fn producers_of<'s>(
    stream: &'s mut StreamEditor,
    cx: &Context<'_, '_>,
) -> &'s mut IdempotentProducers {
    stream.value.producers.get_or_insert_with(|| {
        let config = cx.config().snapshot();
        let retention = MessageRetention {
            seconds: config.stream_idmp_duration.into(),
            max_size: config.stream_idmp_maxsize.into(),
        };
        Box::new(IdempotentProducers { retention, ..IdempotentProducers::default() })
    })
}

fn check_message(cx: &mut Context<'_, '_>, message: &IdempotentMessage) -> CommandResult {
    let length = message.producer.len() + message.name.len();
    if length > MAX_MESSAGE_ID_LENGTH && !cx.caller.sender.is_trusted() {
        return Err(CommandError::from_reason(format!(
            "the producer ID and the idempotent ID have more than {MAX_MESSAGE_ID_LENGTH} bytes"
        ))
        .into_limit_error());
    }
    Ok(())
}

/// Returns the stream's collection ID, the epoch of its idempotent producers, and the lowest entry
/// ID whose message is still retained for deduplication. Returns `None` unless the stream is large
/// and has such producers.
fn stored_messages(stream: &StreamEditor, now: u64) -> Option<(CollectionId, u64, StreamId)> {
    let producers = stream.value.producers.as_ref()?;
    Some((stream.id()?, producers.epoch, producers.retention.oldest_retained_id(now)))
}

/// Returns the ID of the stream entry that was added for an idempotent message, or `None` if the
/// message is unknown or has expired.
pub(super) fn look_up_message(
    stream: &mut StreamEditor,
    cx: &mut Context<'_, '_>,
    message: &IdempotentMessage,
    now: u64,
) -> Result<Option<StreamId>, CommandError> {
    if let Some((collection, epoch, _)) = stored_messages(stream, now)
        && let sent = TrackedMessage::new(epoch, message, StreamId::MIN)
        && sent.fits_in_element_key()
        && let Some(value) = Elements::open_stream(cx, collection)
            .get(CollectionPart::Stream, &sent.key_suffix(MessageIndexKind::Name))?
    {
        insert_sent(stream, sent.with_value(MessageIndexKind::Name, &value).ok_or(MALFORMED)?)?;
    }
    let Some(producers) = &stream.value.producers else { return Ok(None) };
    Ok(producers
        .ids
        .get(message)
        .copied()
        .filter(|id| *id >= producers.retention.oldest_retained_id(now)))
}

/// Records an idempotent message for deduplication, and removes messages that have expired or
/// exceed the size limit. The caller must first have looked the message up with
/// [`look_up_message`].
fn track_message(
    stream: &mut StreamEditor,
    cx: &mut Context<'_, '_>,
    message: &IdempotentMessage,
    id: StreamId,
    now: u64,
) -> CommandResult {
    let max_size = producers_of(stream, cx).retention.max_size as usize;
    let excess = |count: usize| (count + 1).saturating_sub(max_size).min(REMOVED_AT_ONCE);
    let mut stored = None;
    if let Some((collection, epoch, oldest)) = stored_messages(stream, now)
        && TrackedMessage::new(epoch, message, id).fits_in_element_key()
    {
        load_sent(
            stream,
            cx,
            collection,
            &TrackedMessage::expired_key_range(epoch, oldest),
            REMOVED_AT_ONCE,
        )?;
        let own = TrackedMessage::producer_key_range(epoch, &message.producer, oldest);
        let own_count = count(cx, collection, &own)?;
        load_sent(stream, cx, collection, &own, excess(own_count))?;
        stored = Some(own_count);
    }
    let producers = stream.value.producers.get_or_insert_default();
    producers.remove_expired(now);
    let own_count =
        stored.unwrap_or_else(|| producers.producer_messages(&message.producer).count());
    let replaced = usize::from(producers.ids.remove(message).is_some());
    producers.remove_oldest_messages(&message.producer, excess(own_count.saturating_sub(replaced)));
    producers.ids.insert(message.clone(), id);
    producers.added = producers.added.wrapping_add(1);
    Ok(())
}

/// Loads the deduplication records of idempotent producers from the start of a key range. `most`
/// limits their number. Records from an earlier epoch are removed when the stream is saved.
fn load_sent(
    stream: &mut StreamEditor,
    cx: &mut Context<'_, '_>,
    collection: CollectionId,
    range: &(Vec<u8>, Vec<u8>),
    most: usize,
) -> CommandResult {
    for suffix in first_suffixes(cx, collection, range, most)? {
        insert_sent(stream, TrackedMessage::parse(&suffix).ok_or(MALFORMED)?.1)?;
    }
    Ok(())
}

/// Marks all records that track an idempotent message as loaded. Only one of these records has to
/// be read from the store, because the contents of the others can be derived from it.
fn insert_sent(stream: &mut StreamEditor, sent: TrackedMessage<'_>) -> CommandResult {
    MessageIndexKind::ALL
        .into_iter()
        .try_for_each(|by| stream.insert_value(sent.key_suffix(by), sent.element_value(by)))
}

/// Counts the producers and messages of a large stream without loading them.
pub(super) fn count_producers_and_messages(
    stream: &mut StreamEditor,
    cx: &mut Context<'_, '_>,
    now: u64,
) -> CommandResult {
    let Some((collection, epoch, oldest)) = stored_messages(stream, now) else { return Ok(()) };
    let messages = count(cx, collection, &TrackedMessage::unexpired_key_range(epoch, oldest))?;
    cx.work_budget().declare_element_reads(messages as u64)?;
    let mut tracked = ProducerCounts { producers: 0, messages };
    let mut rest = TrackedMessage::all_producers_key_range(epoch);
    let mut seen = 0;
    while seen < messages
        && let Some(suffix) = first_suffixes(cx, collection, &rest, 1)?.pop()
    {
        let (_, sent) = TrackedMessage::parse(&suffix).ok_or(MALFORMED)?;
        let own = TrackedMessage::producer_key_range(epoch, sent.producer, oldest);
        let own_count = count(cx, collection, &own)?;
        tracked.producers += usize::from(own_count > 0);
        (seen, rest.0) = (seen + own_count, own.1);
    }
    stream.value.producers.get_or_insert_default().stored = Some(tracked);
    Ok(())
}

fn count(
    cx: &mut Context<'_, '_>,
    collection: CollectionId,
    (from, to): &(Vec<u8>, Vec<u8>),
) -> Result<usize, CommandError> {
    Ok(Elements::open_stream(cx, collection).count_in_suffix_range(
        CollectionPart::Stream,
        from,
        Some(to),
    )? as usize)
}

fn first_suffixes(
    cx: &mut Context<'_, '_>,
    collection: CollectionId,
    (from, to): &(Vec<u8>, Vec<u8>),
    most: usize,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let mut elements = Elements::open_stream(cx, collection);
    let walk = elements.range_cursor(CollectionPart::Stream, from, Some(to), ListEnd::Left);
    let mut walk = walk.with_size_hint(most);
    let mut found = Vec::new();
    while found.len() < most
        && let Some(element) = walk.next(&mut elements)?
    {
        found.push(element.suffix().to_vec());
    }
    Ok(found)
}
