//! The handle through which commands read and modify a string.

use std::ops::Range;

use aryavarth::{EntryRef, UnixMillis, ValuePart, ValueTag, WriteEffect};
use aryavarth_resp::Reply;
use aryavarth_settings::KeyEvents;
use aryavarth_types::bits::{self, Bit, BitSearch, Span};
use aryavarth_types::elements::CollectionId;
use aryavarth_types::float::MAX_FLOAT_TEXT_LENGTH;
use aryavarth_types::types::ValueType;

use super::long_string::ChunkedString;
use super::open_string::StringEditor;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::{CollectionLookup, MALFORMED};
use crate::handles::context::{LARGE_VALUE_BYTES, RootFreshness, Value};
use crate::handles::write::{EXPIRE, Event, PERSIST};

const SET: Event = (KeyEvents::STRING, "set");
/// Maximum number of bytes that `BITCOUNT` and `BITPOS` read without loading the whole record.
const SHORT_RANGE: usize = 1024;

/// A handle to the string at a key, which may not exist.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// If a `take` callback is called twice, its last result is used.
pub struct StringHandle<'h, 'c, 's> {
    pub(in crate::handles) cx: &'h mut Context<'c, 's>,
    pub(in crate::handles) key: &'h [u8],
}

/// The kind of value that [`StringHandle::reply_with_value`] found at the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StringReplyOutcome {
    String { expires_at: Option<UnixMillis> },
    OtherType,
    Missing,
}

/// The result of the initial lookup when replying with a string.
enum Record {
    Shown(StringReplyOutcome),
    /// A string stored in chunks, with its collection ID and expiration time. The ID is `None` if
    /// the string's metadata is malformed.
    Chunks(Option<CollectionId>, Option<UnixMillis>),
    /// A string of the given length, which is long enough that it should be copied off the worker
    /// thread.
    Long(usize),
}

impl StringHandle<'_, '_, '_> {
    /// Returns the length in bytes, or 0 if the string does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        let plain = |entry: EntryRef<'_>, length| (entry.tag == ValueTag::PLAIN).then_some(length);
        if let Some(length) = self.cx.look_up_value_range(self.key, ValuePart::Start, plain)? {
            self.cx.record_hit_or_miss(self.key, Some(()));
            return Ok(length);
        }
        let length = |entry: EntryRef<'_>| entry.value.len();
        match self.cx.collections().find_collection(self.key, ValueType::String, length)? {
            CollectionLookup::Missing => Ok(0),
            CollectionLookup::Small(length) => Ok(length),
            CollectionLookup::Large(root) => Ok(ChunkedString::open(self.cx, root.id)?.length),
        }
    }

    /// Like [`len`](StringHandle::len), but does not count a keyspace hit or miss, and returns
    /// `None` if the key holds another type.
    pub fn peek_len(&mut self) -> Result<Option<usize>, CommandError> {
        match self.cx.look_up_value_prefix(self.key, |entry, length| (entry.tag, length))? {
            None => Ok(Some(0)),
            Some((ValueTag::PLAIN, length)) => Ok(Some(length)),
            Some((tag, _)) if tag == ValueType::String.root_tag() => self.len().map(Some),
            Some(_) => Ok(None),
        }
    }

    /// Calls `take` with the whole string and its deadline.
    #[inline]
    pub fn read<R>(
        &mut self,
        mut take: impl FnMut(&[u8], Option<UnixMillis>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let small = |entry: EntryRef<'_>| take(entry.value, entry.expires_at);
        match self.cx.collections().find_collection(self.key, ValueType::String, small)? {
            CollectionLookup::Missing => Ok(None),
            CollectionLookup::Small(taken) => Ok(Some(taken)),
            CollectionLookup::Large(root) => {
                let value = self.cx.collections().packed_by_root(root)?;
                Ok(Some(take(&value.bytes, value.expires_at)))
            }
        }
    }

    /// Returns a copy of the string, or `None` if it does not exist.
    pub fn value(&mut self) -> Result<Option<Value>, CommandError> {
        self.read(|bytes, expires_at| Value {
            bytes: bytes.to_vec(),
            tag: ValueTag::PLAIN,
            expires_at,
        })
    }

    /// Calls `parse` on a string that is expected to hold a number. Returns the result and the
    /// key's deadline.
    #[inline]
    pub fn parse_number<R>(
        &mut self,
        mut parse: impl FnMut(&[u8]) -> R,
    ) -> Result<Option<(R, Option<UnixMillis>)>, CommandError> {
        let take = |entry: EntryRef<'_>| (parse(entry.value), entry.expires_at);
        Ok(match self.cx.collections().find_collection(self.key, ValueType::String, take)? {
            CollectionLookup::Missing => None,
            CollectionLookup::Small(found) => Some(found),
            CollectionLookup::Large(root) => {
                // Read only one byte more than the length of the longest valid number. That is
                // enough to detect that the string is too long.
                let start = ChunkedString::open(self.cx, root.id)?
                    .read(self.cx, &(0..MAX_FLOAT_TEXT_LENGTH + 1))?;
                Some((parse(&start), root.expires_at))
            }
        })
    }

    /// Calls `take` with a substring. `part` maps the string's length to the byte range to read.
    #[inline]
    pub fn read_range<R>(
        &mut self,
        part: impl Fn(usize) -> Range<usize>,
        mut take: impl FnMut(&[u8]) -> R,
    ) -> Result<Option<R>, CommandError> {
        if let Some(taken) = self.part_of_record(&part, |bytes, _| Some(take(bytes)))? {
            return Ok(Some(taken));
        }
        let small = |entry: EntryRef<'_>| take(&entry.value[part(entry.value.len())]);
        match self.cx.collections().find_collection(self.key, ValueType::String, small)? {
            CollectionLookup::Missing => Ok(None),
            CollectionLookup::Small(taken) => Ok(Some(taken)),
            CollectionLookup::Large(root) => {
                let string = ChunkedString::open(self.cx, root.id)?;
                Ok(Some(take(&string.read(self.cx, &part(string.length))?)))
            }
        }
    }

    /// Like [`read_range`](StringHandle::read_range), but only for a string stored in a single
    /// record. The store may read just the requested part of that record. `take` also receives the
    /// string's full length. The lookup counts as a keyspace hit only if `take` returns `Some`.
    #[inline]
    fn part_of_record<R>(
        &mut self,
        part: &dyn Fn(usize) -> Range<usize>,
        mut take: impl FnMut(&[u8], usize) -> Option<R>,
    ) -> Result<Option<R>, CommandError> {
        let plain = |EntryRef { tag, value, .. }: EntryRef<'_>, length| {
            (tag == ValueTag::PLAIN).then(|| {
                take(if value.len() == length { &value[part(length)] } else { value }, length)
            })?
        };
        let taken = self.cx.look_up_value_range(self.key, ValuePart::Range(part), plain)?;
        Ok(taken.and_then(|taken| self.cx.record_hit_or_miss(self.key, Some(taken))))
    }

    /// Calls `take` with the index and contents of each byte range in `parts`, truncated to the
    /// string's length.
    pub fn read_ranges<R>(
        &mut self,
        parts: &[Range<usize>],
        mut take: impl FnMut(usize, &[u8]) -> R,
    ) -> Result<Vec<R>, CommandError> {
        if let [only] = parts {
            let clipped = |length| only.start.min(length)..only.end.min(length);
            let taken = self.read_range(clipped, |bytes| take(0, bytes))?;
            return Ok(vec![taken.unwrap_or_else(|| take(0, &[]))]);
        }
        let mut read = |string: &[u8]| {
            let clipped = |part: &Range<usize>| {
                &string[part.start.min(string.len())..part.end.min(string.len())]
            };
            let taken = parts.iter().enumerate().map(|(number, part)| take(number, clipped(part)));
            taken.collect::<Vec<R>>()
        };
        match self
            .cx
            .collections()
            .find_collection(self.key, ValueType::String, |entry| read(entry.value))?
        {
            CollectionLookup::Missing => Ok(read(&[])),
            CollectionLookup::Small(taken) => Ok(taken),
            CollectionLookup::Large(root) => {
                let string = ChunkedString::open(self.cx, root.id)?;
                let mut taken = Vec::with_capacity(parts.len());
                for (number, part) in parts.iter().enumerate() {
                    taken.push(take(number, &string.read(self.cx, part)?));
                }
                Ok(taken)
            }
        }
    }

    /// Returns the number of set bits in `span`.
    pub fn count_bits(&mut self, span: Span) -> Result<u64, CommandError> {
        let short = |length| {
            Some(bits::covering_byte_range(&span.bitcount_range(length)))
                .filter(|it| it.len() <= SHORT_RANGE)
        };
        let count = |bytes: &[u8], length| {
            Some(bits::count_set_bits_in_chunk(
                bytes,
                short(length)?.start,
                &span.bitcount_range(length),
            ))
        };
        if span != Span::ALL
            && let Some(count) =
                self.part_of_record(&|length| short(length).unwrap_or_default(), count)?
        {
            return Ok(count);
        }
        self.cx.work_budget().declare_full_value_read(self.key)?;
        let count = |entry: EntryRef<'_>| bits::count_set_bits(entry.value, span);
        let string =
            match self.cx.collections().find_collection(self.key, ValueType::String, count)? {
                CollectionLookup::Missing => return Ok(0),
                CollectionLookup::Small(count) => return Ok(count),
                CollectionLookup::Large(root) => ChunkedString::open(self.cx, root.id)?,
            };
        let counted = span.bitcount_range(string.length);
        let mut count = 0;
        string.find_map_chunks(self.cx, &bits::covering_byte_range(&counted), |part, at| {
            count += bits::count_set_bits_in_chunk(part, at, &counted);
            None::<()>
        })?;
        Ok(count)
    }

    /// Returns the position of the first bit in `span` that equals `sought`.
    pub fn find_bit(&mut self, sought: Bit, span: Span) -> Result<Option<u64>, CommandError> {
        let search = |length| BitSearch::new(length, sought, span);
        let near = |length| {
            let Range { start, end } = search(length).remaining_byte_range();
            start..end.min(start + SHORT_RANGE)
        };
        let find = |bytes: &[u8], length| search(length).search_chunk(bytes, near(length).start);
        if let Some(position) = self.part_of_record(&near, find)? {
            return Ok(Some(position));
        }
        self.cx.work_budget().declare_full_value_read(self.key)?;
        let find = |entry: EntryRef<'_>| bits::find_first_bit(Some(entry.value), sought, span);
        let string =
            match self.cx.collections().find_collection(self.key, ValueType::String, find)? {
                CollectionLookup::Missing => return Ok(bits::find_first_bit(None, sought, span)),
                CollectionLookup::Small(position) => return Ok(position),
                CollectionLookup::Large(root) => ChunkedString::open(self.cx, root.id)?,
            };
        let mut search = BitSearch::new(string.length, sought, span);
        let bytes = search.remaining_byte_range();
        let found =
            string.find_map_chunks(self.cx, &bytes, |part, at| search.search_chunk(part, at))?;
        Ok(found.or_else(|| search.result_if_not_found()))
    }

    /// Overwrites the key with a string, regardless of its previous type, and publishes `event`. A
    /// deadline in the past removes the key.
    ///
    /// # Errors
    /// Fails without writing if the key or value is too long. A command that writes several keys
    /// must [check](crate::handles::batch_limits::BatchLimits::check_writes_fit) all of them first.
    #[inline]
    pub fn set(
        &mut self,
        value: &[u8],
        expires_at: Option<UnixMillis>,
        event: &'static str,
    ) -> CommandResult {
        let effect = WriteEffect::Set { value, tag: ValueTag::PLAIN, expires_at };
        self.cx.write(self.key, effect, &[(KeyEvents::STRING, event)])
    }

    /// Like [`set`](StringHandle::set), but with a new deadline. Publishes `set` and `expire`, or
    /// only `del` if the deadline has passed.
    pub fn set_expiring(&mut self, value: &[u8], deadline: UnixMillis) -> CommandResult {
        self.set_with_deadline(value, Some(deadline), SET.1)
    }

    /// Like [`set_expiring`](StringHandle::set_expiring), but publishes `event` instead of `set`,
    /// followed by `persist` if there is no deadline.
    pub fn set_with_deadline(
        &mut self,
        value: &[u8],
        expires_at: Option<UnixMillis>,
        event: &'static str,
    ) -> CommandResult {
        let effect = WriteEffect::Set { value, tag: ValueTag::PLAIN, expires_at };
        let second = if expires_at.is_some() { EXPIRE } else { PERSIST };
        self.cx.write(self.key, effect, &[(KeyEvents::STRING, event), second])
    }

    /// Like [`set`](StringHandle::set), but for a string that may be too long for one batch. Clears
    /// any deadline and publishes `set`.
    pub fn replace(&mut self, bytes: Vec<u8>) -> CommandResult {
        let value = Value { bytes, tag: ValueTag::PLAIN, expires_at: None };
        self.cx.collections().put_whole_value(self.key, &value, SET)
    }

    /// Calls `change` to read and overwrite parts of the string, treating a missing key as empty.
    /// The closure returns `(result, event)`. Nothing is written if the event is `None` or an error
    /// occurs. The key keeps its deadline.
    pub fn modify<R>(
        &mut self,
        change: impl FnOnce(
            &mut StringAccessor<'_, '_, '_>,
        ) -> Result<(R, Option<&'static str>), CommandError>,
    ) -> Result<R, CommandError> {
        let string = StringEditor::find(self.cx, self.key)?;
        let mut bytes = StringAccessor { cx: self.cx, string };
        let (result, event) = change(&mut bytes)?;
        if let Some(event) = event {
            bytes.string.save(bytes.cx, self.key, event)?;
        }
        Ok(result)
    }

    /// Calls `look` with an accessor that can read any part of the string. This is for callers that
    /// decide what to read next based on what they have already read.
    pub fn with_random_access<R>(
        &mut self,
        look: impl FnOnce(&mut StringAccessor<'_, '_, '_>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        self.modify(|string| Ok((look(string)?, None)))
    }

    /// Replies with the string. No reply is written if the key is missing or holds another type.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    #[inline]
    pub fn reply_with_value(
        &mut self,
        reply: &mut Reply<'_>,
    ) -> Result<StringReplyOutcome, CommandError> {
        let start = reply.buffer().len();
        let found = self.cx.read(self.key, |entry| {
            reply.buffer().truncate(start);
            match entry.tag {
                ValueTag::PLAIN if entry.value.len() >= LARGE_VALUE_BYTES => {
                    Record::Long(entry.value.len())
                }
                ValueTag::PLAIN => {
                    reply.bulk(entry.value);
                    Record::Shown(StringReplyOutcome::String { expires_at: entry.expires_at })
                }
                tag if tag == ValueType::String.root_tag() => {
                    Record::Chunks(CollectionId::from_root(entry.value), entry.expires_at)
                }
                _ => Record::Shown(StringReplyOutcome::OtherType),
            }
        })?;
        match found {
            None => Ok(StringReplyOutcome::Missing),
            Some(Record::Shown(shown)) => Ok(shown),
            Some(Record::Long(length)) => {
                self.cx.work_budget().declare_bytes_to_copy(length)?;
                self.reply_with_long_value(reply)
            }
            Some(Record::Chunks(id, expires_at)) => match self.cx.lock_collection(self.key)? {
                RootFreshness::Current => self
                    .reply_with_chunks(id, reply)
                    .map(|()| StringReplyOutcome::String { expires_at }),
                RootFreshness::Outdated => self.reply_with_long_value(reply),
            },
        }
    }

    /// Like [`reply_with_value`](StringHandle::reply_with_value), but rereads a long string, which
    /// may have changed since the first lookup.
    #[cold]
    fn reply_with_long_value(
        &mut self,
        reply: &mut Reply<'_>,
    ) -> Result<StringReplyOutcome, CommandError> {
        let start = reply.buffer().len();
        let found = self.cx.look_up(self.key, |entry| {
            reply.buffer().truncate(start);
            if entry.tag != ValueTag::PLAIN {
                return Err(Value::from_entry(entry));
            }
            reply.bulk(entry.value);
            Ok(StringReplyOutcome::String { expires_at: entry.expires_at })
        })?;
        let value = match found {
            None => None,
            Some(Ok(shown)) => return Ok(shown),
            Some(Err(root)) if root.tag == ValueType::String.root_tag() => {
                self.cx.collections().lock_root(self.key, root)?
            }
            Some(Err(value)) => Some(value),
        };
        match value {
            None => Ok(StringReplyOutcome::Missing),
            Some(value) if value.tag == ValueTag::PLAIN => {
                reply.bulk(&value.bytes);
                Ok(StringReplyOutcome::String { expires_at: value.expires_at })
            }
            Some(root) if root.tag == ValueType::String.root_tag() => {
                self.reply_with_chunks(CollectionId::from_root(&root.bytes), reply)?;
                Ok(StringReplyOutcome::String { expires_at: root.expires_at })
            }
            Some(_) => Ok(StringReplyOutcome::OtherType),
        }
    }

    /// Copies the chunks of a locked string into the reply.
    #[inline(never)]
    fn reply_with_chunks(
        &mut self,
        id: Option<CollectionId>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let string = ChunkedString::open(self.cx, id.ok_or(MALFORMED)?)?;
        self.cx.work_budget().declare_bytes_to_copy(string.length)?;
        reply.bulk_with(string.length, |into| {
            string.copy_range_into(self.cx, &(0..string.length), into)
        })
    }
}

/// Random access to the bytes of a string that a command is [modifying](StringHandle::modify).
pub struct StringAccessor<'h, 'c, 's> {
    cx: &'h mut Context<'c, 's>,
    string: StringEditor,
}

impl StringAccessor<'_, '_, '_> {
    /// Returns whether the key existed before this change.
    pub fn exists(&self) -> bool {
        self.string.exists()
    }

    /// Returns the cardinality of the HyperLogLog in this string, calling `estimate` unless the
    /// result is cached. Results for chunked strings are cached until the string changes. The
    /// command must not have modified the string.
    pub fn cardinality_or_compute(
        &mut self,
        estimate: impl FnOnce(&mut Self) -> Result<u64, CommandError>,
    ) -> Result<u64, CommandError> {
        let chunks = self.string.stored_chunks().filter(|it| it.is_cacheable(self.cx));
        let Some(chunks) = chunks else { return estimate(self) };
        if let Some(cached) = chunks.cached_cardinality(self.cx)? {
            return Ok(cached);
        }
        let computed = estimate(self)?;
        chunks.cache_cardinality(self.cx, computed)?;
        Ok(computed)
    }

    /// Replaces the string by one that differs by a few inserted or removed bytes.
    pub fn replace_contents(&mut self, bytes: Vec<u8>) {
        self.string.replace_contents(bytes);
    }

    pub fn len(&self) -> usize {
        self.string.length()
    }

    /// Returns the given byte range, truncated to the length of the string.
    pub fn read(&mut self, bytes: Range<usize>) -> Result<Vec<u8>, CommandError> {
        self.cx.work_budget().declare_bytes_to_copy(bytes.len())?;
        self.cx.reserve_memory(bytes.len())?;
        self.string.load(self.cx, &bytes)?;
        Ok(self.string.read(bytes))
    }

    /// Writes `bytes` at `offset`, padding with zeros if the string is shorter than that.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) -> CommandResult {
        self.string.load(self.cx, &(offset..offset + bytes.len()))?;
        self.string.write(offset, bytes);
        self.cx.charge_write(self.string.changed_bytes())
    }
}
