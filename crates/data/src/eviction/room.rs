//! What the machine has room for, whatever `maxmemory` allows.
//!
//! ```text
//!  memory   │ process │ index: 70 % of the rest      │ caches; recovery, FLUSHALL │
//!  volume   │ checkpoint │ live records of a cache: 80 % of the rest │ garbage, reserve │
//! ```
//!
//! The room for the index is a number of entries. That falls as soon as a key is removed, and is the
//! same on each replica and after a restart; the heap follows later, if at all. The measured memory
//! only lowers the room, and never below what the index has already: so it cannot empty a cache.

use aryavarth::{Space, Stats};

/// Bytes of memory for an entry of the index, on average.
pub const INDEX_ENTRY: u64 = 11;
/// A record of a large collection counts as so many entries, as the index has the start of its key.
pub const ENTRIES_OF_ELEMENT: u64 = 3;
/// Bytes for the program, its threads and buffers, and the kernel.
const PROCESS: u64 = 24 << 20;
/// The index may always have 1/n of the memory: below that, it is not what fills it.
const LEAST_PART: u64 = 16;
/// The index stops growing if less than this many bytes are left, or 1/n of the memory.
const MARGIN: u64 = 12 << 20;
const MARGIN_PART: u64 = 16;
/// Bytes of disk for an entry in a checkpoint, with the margin that compaction keeps for it.
const CHECKPOINT_ENTRY: u64 = 12;
/// A volume is not watched while it has this many bytes more free than the log has.
const FAR: u64 = 1 << 30;

/// The result of one measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    /// Maximum number of entries in the index. `None` before the first measurement.
    pub records: Option<u64>,
    /// Maximum bytes of live records of a cache. `None` while the volume is far from full.
    pub logged: Option<u64>,
}

/// The memory of the process at one moment, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// The limit of the container, or the memory of the machine.
    pub usable: u64,
    /// What the process could still take, if it gave up its caches.
    pub left: u64,
}

/// Derives the room for the index from successive measurements.
#[derive(Debug, Default)]
pub struct IndexRoom {
    /// The number of entries when memory became short.
    frozen_at: Option<u64>,
}

impl IndexRoom {
    /// The maximum number of entries for an index that has `records` now.
    pub fn measure(&mut self, Memory { usable, left }: Memory, records: u64) -> u64 {
        let spare = left.saturating_sub(MARGIN.max(usable / MARGIN_PART));
        self.frozen_at = (spare == 0).then(|| self.frozen_at.unwrap_or(records));
        let measured = self.frozen_at.unwrap_or(records + spare / INDEX_ENTRY);
        let share = usable.saturating_sub(PROCESS) / 10 * 7;
        measured.min(share / INDEX_ENTRY).max(usable / LEAST_PART / INDEX_ENTRY)
    }
}

/// See [`Room::logged`].
pub fn on_volume(space: Space, stats: &Stats) -> Option<u64> {
    (space.free < stats.log_bytes + FAR).then(|| {
        let volume = stats.log_bytes + space.free + space.reserved;
        volume.saturating_sub(stats.keys * CHECKPOINT_ENTRY) / 5 * 4
    })
}

#[cfg(test)]
mod tests {
    use aryavarth::Fullness;

    use super::*;

    const MB: u64 = 1 << 20;

    /// All in megabytes.
    fn measure(room: &mut IndexRoom, usable: u64, left: u64, index: u64) -> u64 {
        let memory = Memory { usable: usable * MB, left: left * MB };
        (room.measure(memory, index * MB / INDEX_ENTRY) * INDEX_ENTRY).div_ceil(MB)
    }

    #[test]
    fn the_index_gets_a_share_of_the_memory() {
        let of = |usable| measure(&mut IndexRoom::default(), usable, usable, 0);
        assert_eq!([16, 64, 1024].map(of), [1, 28, 700]);
    }

    #[test]
    fn other_uses_of_memory_stop_the_index_but_do_not_shrink_it() {
        let room = &mut IndexRoom::default();
        assert_eq!(measure(room, 256, 46, 50), 80);
        assert_eq!(measure(room, 256, 10, 70), 70);
        assert_eq!(measure(room, 256, 2, 71), 70, "what was on its way is evicted again");
        assert_eq!(measure(room, 256, 2, 30), 70, "the allocator keeps the memory of deleted keys");
        assert_eq!(measure(room, 256, 200, 30), 163);
        assert_eq!(measure(room, 256, 0, 1), 16, "a small index is not the cause");
    }

    #[test]
    fn a_cache_gets_four_fifths_of_a_small_volume() {
        let stats = Stats { log_bytes: 90 * MB, ..Stats::default() };
        let space = |free| Space { free, reserved: 5 * MB, fullness: Fullness::Ample };
        assert_eq!(on_volume(space(30 * MB), &stats), Some(100 * MB));
        assert_eq!(on_volume(space(2000 * MB), &stats), None);
    }
}
