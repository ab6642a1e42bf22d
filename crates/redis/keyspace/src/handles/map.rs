//! The ordered map through which commands access lists, sets, hashes and sorted sets.
//!
//! A small collection is *packed* into the record of its key, whereas a large one is spread over
//! *blocks* of a few hundred bytes. This module hides the difference, so that each command has one
//! implementation. For example, this is the core of `ZADD`:
//!
//! ```text
//!  let mut set = CollectionMap::<SortedSet>::open_for_names(cx, key, 1)?;
//!  if condition.would_change(set.get(cx, member)?, score) {
//!      set.put(cx, member, score)?;
//!      set.save(cx, event, |replica| replica.set_scores([(member, score)]))?;
//!  }
//! ```
//!
//! A [`CollectionMap`] can be modified. It does not borrow the command's context, so that a command
//! such as `LMOVE` can have two of them open. A [`MapView`] is its read-only counterpart, which
//! reads a packed value directly from the store without copying it.
//!
//! | module | operations | types |
//! |---|---|---|
//! | [`view`] | `len` | all |
//! | [`named`] | `get`, `put`, `remove` and `save` | sets, hashes, sorted sets |
//! | [`browse`] | all elements, scan pages and random samples | sets, hashes, sorted sets |
//! | [`scores`] | `rank`, `range` and `remove_range` | sorted sets |
//! | [`items`] | `range`, and changes by rank | lists |
//! | [`page`], [`draws`] | scan cursors, and sampling with replacement | sets, hashes, sorted sets |
//! | [`operands`] | intersections, unions and differences | sets, sorted sets |
//! | [`sequence`] | the input of `SORT` | lists, sets, sorted sets |
//!
//! # When changes are written
//! Changes by name stay in the map until it is saved: a packed value is edited in a private copy,
//! and changes to blocks are [buffered](pending). Until then, a command can fail, be refused for
//! lack of memory, or be restarted on another thread, and there is nothing to roll back. A list
//! operation knows its full size in advance, so it checks the limits and writes to blocks directly.
//!
//! Some changes cannot be applied to blocks, for example because they exceed the size of a batch.
//! The map then loads the collection, treats it as packed, and stores it as a new value.

mod browse;
pub mod draws;
mod items;
mod named;
pub mod operands;
pub mod page;
mod pending;
mod scores;
pub mod sequence;
mod view;

use aryavarth::UnixMillis;
use aryavarth_types::map::PackedCollection;
use aryavarth_types::types::Collection;

pub use self::browse::Sample;
pub(super) use self::items::ItemRef;
pub use self::items::ListItem;
use self::pending::PendingChanges;
pub(super) use self::view::MapView;
use self::view::{Blocks, MapSource, expiry_time};
use super::collections::{CollectionLookup, MALFORMED};
use super::write::{DEL, Event};
use crate::Context;
use crate::error::{CommandError, CommandResult, NO_MEMORY};

/// Spare capacity in the copy of a packed value, in bytes, so that most changes do not reallocate.
const SPARE_CAPACITY: usize = 256;

/// A collection that is open for modification. A missing key is an empty map.
///
/// All methods fail if the store cannot be read or the command exceeds its memory or work budget.
pub(super) struct CollectionMap<'k, C: PackedCollection> {
    key: &'k [u8],
    /// The deadline of the key.
    expires_at: Option<UnixMillis>,
    storage: Storage<C>,
}

enum Storage<C: PackedCollection> {
    Packed(Packed<C>),
    Blocks(Blocks, PendingChanges),
}

/// A private copy of a collection in its single-record format.
#[derive(Default)]
struct Packed<C: PackedCollection> {
    /// The encoded collection. It is empty for a missing key, which avoids an allocation.
    bytes: Vec<u8>,
    /// The decoded collection, which supersedes `bytes` once it exists.
    table: Option<Box<C::Table>>,
    /// Whether to decode the collection into a table for lookups. This is set when the command
    /// accesses so many elements that a linear search for each would be too slow.
    prefers_table: bool,
}

impl<C: PackedCollection> Packed<C> {
    #[inline]
    fn new(bytes: Vec<u8>) -> Self {
        Packed { bytes, table: None, prefers_table: false }
    }

    /// Reads all elements of a collection from its blocks.
    #[cold]
    fn load(cx: &mut Context<'_, '_>, blocks: &Blocks) -> Result<Self, CommandError> {
        let mut bytes = Vec::new();
        cx.collections().load_all::<C>(blocks.root)?.encode(&mut bytes);
        Ok(Packed::new(bytes))
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        if self.bytes.is_empty() { C::EMPTY } else { &self.bytes }
    }

    #[inline]
    fn bytes_mut(&mut self) -> &mut Vec<u8> {
        if self.bytes.is_empty() {
            self.bytes = copy_with_spare_capacity(C::EMPTY);
        }
        &mut self.bytes
    }

    /// Encodes the table, if there is one, and returns the up-to-date bytes.
    #[inline]
    fn encode(&mut self) -> &[u8] {
        if let Some(table) = self.table.take() {
            self.bytes_mut().clear();
            table.encode(&mut self.bytes);
        }
        self.bytes()
    }

    /// Writes the collection as the new value of `key`, or removes the key if it has no elements.
    fn store(
        &mut self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        expires_at: Option<UnixMillis>,
        event: Event,
    ) -> CommandResult {
        let bytes = self.encode();
        if C::packed_len(bytes, UnixMillis(0)) == Some(0) {
            cx.remove_with_events(key, &[event, DEL]);
            return Ok(());
        }
        cx.collections().store_packed(key, C::TYPE, bytes, expires_at, event)
    }
}

#[inline]
fn copy_with_spare_capacity(bytes: &[u8]) -> Vec<u8> {
    let mut copy = Vec::with_capacity(bytes.len() + SPARE_CAPACITY);
    copy.extend_from_slice(bytes);
    copy
}

impl<'k, C: PackedCollection> CollectionMap<'k, C> {
    /// Opens the collection at `key`. Fails with `WRONGTYPE` if the key holds another type.
    pub fn open(cx: &mut Context<'_, '_>, key: &'k [u8]) -> Result<Self, CommandError> {
        let found = cx.with_memory_meter(|cx, memory| {
            cx.collections().find_collection(key, C::TYPE, |entry| {
                let fits = memory.reserve(entry.value.len());
                fits.then(|| (copy_with_spare_capacity(entry.value), entry.expires_at))
            })
        })?;
        let (storage, expires_at) = match found {
            CollectionLookup::Missing => (Storage::Packed(Packed::default()), None),
            CollectionLookup::Small(None) => return Err(NO_MEMORY),
            CollectionLookup::Small(Some((bytes, expires_at))) => {
                C::packed_len(&bytes, UnixMillis(0)).ok_or(MALFORMED)?;
                (Storage::Packed(Packed::new(bytes)), expires_at)
            }
            CollectionLookup::Large(root) => {
                (Storage::Blocks(Blocks::new(root), PendingChanges::default()), root.expires_at)
            }
        };
        Ok(CollectionMap { key, expires_at, storage })
    }

    /// Returns whether the key exists. Call this before modifying the map.
    #[inline]
    pub fn exists(&self) -> bool {
        !matches!(&self.storage, Storage::Packed(packed) if packed.bytes.is_empty())
    }

    /// Returns the time at which the key expires.
    pub fn key_deadline(&self) -> Option<UnixMillis> {
        self.expires_at
    }

    /// Borrows the map for reading. A view does not see buffered changes, so a set, hash or sorted
    /// set must be viewed before it is modified.
    #[inline]
    pub fn view<'v, 'c, 's>(&'v self, cx: &'v mut Context<'c, 's>) -> MapView<'v, 'c, 's, C> {
        MapView::new(match &self.storage {
            Storage::Packed(packed) => MapSource::Packed(packed.bytes(), expiry_time::<C>(cx)),
            Storage::Blocks(blocks, pending) => {
                debug_assert!(pending.is_unchanged(), "a view cannot see buffered changes");
                MapSource::Blocks(cx, blocks)
            }
        })
    }

    /// Returns the key and an estimate of the batch space that the unsaved changes need, in bytes.
    /// Commands that write two collections check both sizes before writing either.
    pub fn unsaved_size(&mut self) -> (&'k [u8], usize) {
        let bytes = match &mut self.storage {
            Storage::Packed(packed) => packed.encode().len(),
            Storage::Blocks(_, pending) => pending.estimated_bytes::<C>(),
        };
        (self.key, bytes)
    }
}
