//! Allocates the slot numbers by which the index refers to segments, and maps them back to
//! segments.

use std::sync::{Arc, OnceLock};

use crate::ids::SegmentSlot;
use crate::limits::MAX_LIVE_SEGMENTS;
use crate::log::Segment;
use crate::reclaim::{Guard, RcuCell, pin};

const CHUNK: usize = 256;

type Chunk = Box<[RcuCell<Arc<Segment>>]>;

/// A lock-free map from [`SegmentSlot`] to segment. It is allocated in chunks, so that a small
/// store does not pay for the maximum size.
#[derive(Debug)]
pub(super) struct SegmentSlotTable {
    chunks: Box<[OnceLock<Chunk>]>,
}

impl SegmentSlotTable {
    pub(super) fn new() -> SegmentSlotTable {
        SegmentSlotTable {
            chunks: (0..MAX_LIVE_SEGMENTS / CHUNK).map(|_| OnceLock::new()).collect(),
        }
    }

    pub(super) fn get<'g>(
        &'g self,
        slot: SegmentSlot,
        guard: &'g Guard,
    ) -> Option<&'g Arc<Segment>> {
        let chunk = self.chunks[usize::from(slot.0) / CHUNK].get()?;
        chunk[usize::from(slot.0) % CHUNK].load(guard)
    }

    pub(super) fn put(&self, slot: SegmentSlot, segment: Option<Arc<Segment>>) {
        assert!(
            segment.is_none() || self.get(slot, &pin()).is_none(),
            "a slot is reused only after its segment has left"
        );
        let chunk = self.chunks[usize::from(slot.0) / CHUNK]
            .get_or_init(|| (0..CHUNK).map(|_| RcuCell::empty()).collect());
        chunk[usize::from(slot.0) % CHUNK].replace(segment, &pin());
    }
}

/// Slots that no reader can refer to any more.
#[derive(Debug)]
pub(super) struct FreeSlots {
    /// Slots that still hold a removed segment, although no reader can reach it.
    pub(super) left: Vec<SegmentSlot>,
    pub(super) returned: Vec<SegmentSlot>,
    pub(super) never_used: std::ops::Range<u32>,
}

impl FreeSlots {
    pub(super) fn take(&mut self) -> Option<SegmentSlot> {
        self.returned.pop().or_else(|| self.never_used.next().map(|n| SegmentSlot(n as u16)))
    }
}
