//! Read-only access to a collection, whether it is packed or stored in blocks.

use std::cell::Cell;
use std::marker::PhantomData;
use std::ops::Range;

use aryavarth::UnixMillis;
use aryavarth_resp::Reply;
use aryavarth_types::elements::{CollectionPart, encode_position_suffix};
use aryavarth_types::list::ListEnd;
use aryavarth_types::map::PackedCollection;
use aryavarth_types::types::{Collection, ValueType};

use crate::Context;
use crate::error::{CommandError, CommandResult, NO_MEMORY};
use crate::handles::collections::{CollectionLookup, MALFORMED};
use crate::handles::elements::{CollectionRoot, ElementCursor, Elements};

/// A read-only view of a collection of type `C`. Expired hash fields are invisible.
pub(in crate::handles) struct MapView<'v, 'c, 's, C> {
    pub(super) source: MapSource<'v, 'c, 's>,
    collection: PhantomData<C>,
}

pub(super) enum MapSource<'v, 'c, 's> {
    /// The encoded collection, and the time against which field deadlines are checked.
    Packed(&'v [u8], UnixMillis),
    Blocks(&'v mut Context<'c, 's>, &'v Blocks),
}

/// Returns the time against which the elements of `C` are checked for expiration. Only hash fields
/// can expire, so the clock is not read for other types.
#[inline]
pub(super) fn expiry_time<C: Collection>(cx: &Context<'_, '_>) -> UnixMillis {
    if matches!(C::TYPE, ValueType::Hash) { cx.now() } else { UnixMillis(0) }
}

impl<'v, 'c, 's, C: PackedCollection> MapView<'v, 'c, 's, C> {
    #[inline]
    pub(super) fn new(source: MapSource<'v, 'c, 's>) -> Self {
        MapView { source, collection: PhantomData }
    }

    /// Calls `read` with the collection at `key`, or returns `None` if the key does not exist.
    ///
    /// The store may repeat a read, in which case `read` is called again and its last result is
    /// returned. Fails with `WRONGTYPE` if the key holds another type.
    #[inline]
    pub fn read_existing<R>(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        mut read: impl FnMut(&mut MapView<'_, '_, '_, C>) -> Result<R, CommandError>,
    ) -> Result<Option<R>, CommandError> {
        let now = expiry_time::<C>(cx);
        // The error is boxed because the result is moved through several layers of the store.
        let found = cx.collections().find_collection(key, C::TYPE, |entry| {
            read(&mut MapView::new(MapSource::Packed(entry.value, now))).map_err(Box::new)
        })?;
        match found {
            CollectionLookup::Missing => Ok(None),
            CollectionLookup::Small(result) => result.map(Some).map_err(|error| *error),
            CollectionLookup::Large(root) => {
                read(&mut MapView::new(MapSource::Blocks(cx, &Blocks::new(root)))).map(Some)
            }
        }
    }

    /// Like [`read_existing`](Self::read_existing), but treats a missing key as an empty collection.
    #[inline]
    pub fn read<R>(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        mut read: impl FnMut(&mut MapView<'_, '_, '_, C>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        match Self::read_existing(cx, key, &mut read)? {
            Some(result) => Ok(result),
            None => read(&mut MapView::new(MapSource::Packed(C::EMPTY, UnixMillis(0)))),
        }
    }

    /// Like [`read`](Self::read), but for a closure that copies or decodes elements. If the
    /// collection is stored in a single record, memory for copying it is reserved first. Such a
    /// record can be very large, because a collection that contains a very long name is never
    /// split.
    pub fn read_copying<R>(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        mut read: impl FnMut(&mut MapView<'_, '_, '_, C>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let now = expiry_time::<C>(cx);
        let found = cx.with_memory_meter(|cx, memory| {
            cx.collections().find_collection(key, C::TYPE, |entry| {
                let fits = memory.reserve(entry.value.len());
                fits.then(|| read(&mut MapView::new(MapSource::Packed(entry.value, now))))
            })
        })?;
        let result = match found {
            CollectionLookup::Missing => read(&mut MapView::new(MapSource::Packed(C::EMPTY, now)))?,
            CollectionLookup::Small(result) => result.ok_or(NO_MEMORY)??,
            CollectionLookup::Large(root) => {
                read(&mut MapView::new(MapSource::Blocks(cx, &Blocks::new(root))))?
            }
        };
        cx.check_memory_budget().map(|()| result)
    }

    /// Like [`read`](Self::read), for a closure that writes to `reply`. If the closure is called
    /// again, its earlier output is discarded.
    #[inline]
    pub fn reply(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        reply: &mut Reply<'_>,
        mut write: impl FnMut(&mut MapView<'_, '_, '_, C>, &mut Reply<'_>) -> CommandResult,
    ) -> CommandResult {
        let start = reply.buffer().len();
        Self::read(cx, key, |view| {
            reply.buffer().truncate(start);
            write(view, reply)
        })
    }

    /// Returns the number of elements.
    #[inline]
    pub fn len(&mut self) -> Result<usize, CommandError> {
        match &mut self.source {
            MapSource::Packed(bytes, now) => C::packed_len(bytes, *now).ok_or(MALFORMED),
            MapSource::Blocks(cx, blocks) => blocks.len(&mut blocks.elements::<C>(cx)),
        }
    }
}

/// A collection that is stored in blocks, and the metadata that the command has already looked up.
pub(super) struct Blocks {
    pub root: CollectionRoot,
    pub length: Cell<Option<usize>>,
    /// Inclusive bounds on the positions of a list or the encoded scores of a sorted set.
    pub bounds: Cell<Option<(u64, u64)>>,
    /// Whether the command has modified any blocks. Once it has, it can no longer fall back to
    /// rewriting the collection as a new value.
    pub is_written: bool,
}

impl Blocks {
    #[inline]
    pub fn new(root: CollectionRoot) -> Blocks {
        Blocks { root, length: Cell::new(None), bounds: Cell::new(None), is_written: false }
    }

    #[inline]
    pub fn elements<'e, 'c, 's, C: Collection>(
        &self,
        cx: &'e mut Context<'c, 's>,
    ) -> Elements<'e, 'c, 's> {
        Elements::open::<C>(cx, self.root.id)
    }

    #[inline]
    pub fn len(&self, elements: &mut Elements<'_, '_, '_>) -> Result<usize, CommandError> {
        if let Some(length) = self.length.get() {
            return Ok(length);
        }
        let length = elements.len()? as usize;
        self.length.set(Some(length));
        Ok(length)
    }

    /// Returns the bounds that the write queue has cached for the collection, if any.
    #[inline]
    pub fn cached_bounds(
        &self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<(u64, u64)>, CommandError> {
        if self.bounds.get().is_none() {
            self.bounds.set(elements.end_positions()?);
        }
        Ok(self.bounds.get())
    }

    /// Caches new bounds, both for this command and in the write queue.
    pub fn cache_bounds(
        &self,
        elements: &mut Elements<'_, '_, '_>,
        bounds: (u64, u64),
    ) -> CommandResult {
        if self.bounds.replace(Some(bounds)) == Some(bounds) {
            return Ok(());
        }
        elements.cache_end_positions(Some(bounds))
    }

    /// Reads the element that a pop removes, without the allocations of a [cursor](Self::cursor).
    /// `visit` receives its key suffix and value. Returns `None` unless `ranks` selects only the
    /// outermost element at the end `from`, and that element's block is cached.
    #[inline]
    pub fn read_cached_end<R>(
        &self,
        elements: &mut Elements<'_, '_, '_>,
        part: CollectionPart,
        ranks: &Range<usize>,
        from: ListEnd,
        visit: impl FnOnce(&[u8], &[u8]) -> R,
    ) -> Result<Option<R>, CommandError> {
        if ranks.len() != 1 {
            return Ok(None);
        }
        let Some((first, last)) = self.cached_bounds(elements)? else { return Ok(None) };
        let bound = match from {
            ListEnd::Left if ranks.start == 0 => first,
            ListEnd::Right if last < u64::MAX && ranks.end == self.len(elements)? => last + 1,
            _ => return Ok(None),
        };
        Ok(elements.read_cached_neighbor(part, &encode_position_suffix(bound), from, visit))
    }

    /// Returns a cursor for reading the non-empty range `ranks` of a list or sorted set. `from`
    /// selects the end of the range at which to start. No search by rank is needed if that is also
    /// an end of the collection.
    pub fn cursor(
        &self,
        elements: &mut Elements<'_, '_, '_>,
        part: CollectionPart,
        ranks: &Range<usize>,
        from: ListEnd,
    ) -> Result<ElementCursor, CommandError> {
        // Restrict the scan to the cached bounds. Otherwise, every pop would have to skip over the
        // elements that earlier pops removed.
        let (first, last) = self.cached_bounds(elements)?.unwrap_or((0, u64::MAX));
        let start = encode_position_suffix(first);
        let end = last.checked_add(1).map(encode_position_suffix);
        let end = end.as_ref().map(<[u8; 8]>::as_slice);
        Ok(if from == ListEnd::Left && ranks.start > 0 {
            let start = elements.key_suffix_at_rank(part, ranks.start)?;
            elements.range_cursor(part, &start, end, from)
        } else if from == ListEnd::Right && ranks.end < self.len(elements)? {
            let end = elements.key_suffix_at_rank(part, ranks.end)?;
            elements.range_cursor(part, &start, Some(&end), from)
        } else {
            elements.range_cursor(part, &start, end, from)
        })
    }
}
