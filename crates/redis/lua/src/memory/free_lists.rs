//! Keeps the small blocks that Lua frees, for its next allocations.
//!
//! The collector frees thousands of closures, tables and strings at once. glibc caches seven of each
//! size, merges the others, and splits them again for the next scripts.
//!
//! # Invariants
//! - Each block is an allocation of its own with exactly its size. So the allocator of `mlua` can free
//!   it, and a live block holds no other memory.
//! - The first word of a free block points to the next one of its size.

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ptr::NonNull;

use mlua::ffi;

type Link = Option<NonNull<u8>>;

/// The longest block that is kept, in bytes: 16 fields of a table.
const LONGEST: usize = 640;

pub(super) struct FreeLists {
    /// The first block of each size.
    first: Box<[Cell<Link>; LONGEST + 1]>,
    /// Bytes that may still be kept.
    room: Cell<usize>,
    /// The size that has last lost a block for lack of room.
    evicted: Cell<usize>,
}

pub(super) fn layout(size: usize) -> Option<Layout> {
    Layout::from_size_align(size, ffi::SYS_MIN_ALIGN).ok()
}

impl FreeLists {
    /// Lists for at most `capacity` bytes.
    pub fn new(capacity: usize) -> FreeLists {
        let first = Box::new([const { Cell::new(None) }; LONGEST + 1]);
        FreeLists { first, room: Cell::new(capacity), evicted: Cell::new(0) }
    }

    #[inline]
    pub fn take(&self, size: usize) -> Option<NonNull<u8>> {
        let first = self.first.get(size)?;
        let block = first.get()?;
        // SAFETY: `free` has written the link.
        first.set(unsafe { block.cast::<Link>().read() });
        self.room.set(self.room.get() + size);
        #[cfg(all(target_arch = "x86_64", not(miri)))]
        if let Some(next) = first.get() {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            // SAFETY: every x86-64 CPU has SSE. The next call would wait for the link in this block.
            unsafe { _mm_prefetch::<_MM_HINT_T0>(next.as_ptr().cast()) };
        }
        Some(block)
    }

    /// Keeps a block, or returns it to the global allocator.
    ///
    /// # Safety
    /// The block is of the global allocator, has the [`layout`] of `size`, and is not used again.
    #[inline]
    pub unsafe fn free(&self, block: NonNull<u8>, size: usize) {
        if (size_of::<Link>()..=LONGEST).contains(&size) {
            if let Some(room) = self.room.get().checked_sub(size) {
                self.room.set(room);
                let next = self.first[size].replace(Some(block));
                // SAFETY: as above. The block is long enough, and aligned.
                return unsafe { block.cast::<Link>().write(next) };
            }
            self.evict();
        }
        // SAFETY: as above.
        unsafe { release(block, size) }
    }

    /// Releases a block of each size in turn. Otherwise sizes that no script needs any more would keep
    /// all the room.
    fn evict(&self) {
        let size = self.evicted.get() % LONGEST + 1;
        self.evicted.set(size);
        if let Some(block) = self.take(size) {
            // SAFETY: as promised to `free`.
            unsafe { release(block, size) }
        }
    }

    pub fn clear(&self) {
        for size in 0..=LONGEST {
            while let Some(block) = self.take(size) {
                // SAFETY: as promised to `free`.
                unsafe { release(block, size) }
            }
        }
    }
}

impl Drop for FreeLists {
    fn drop(&mut self) {
        self.clear();
    }
}

/// # Safety
/// As for [`FreeLists::free`].
unsafe fn release(block: NonNull<u8>, size: usize) {
    let layout = layout(size).expect("the block was allocated with it");
    // SAFETY: as above.
    unsafe { alloc::dealloc(block.as_ptr(), layout) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn free_new_blocks(lists: &FreeLists, size: usize, count: usize) {
        for _ in 0..count {
            // SAFETY: the size is not zero.
            let block = NonNull::new(unsafe { alloc::alloc(layout(size).unwrap()) }).unwrap();
            // SAFETY: it was just allocated so.
            unsafe { lists.free(block, size) }
        }
    }

    #[test]
    fn only_blocks_that_fit_are_kept() {
        let lists = FreeLists::new(1000);
        for size in [1, LONGEST + 1, 300] {
            free_new_blocks(&lists, size, 5);
        }
        assert_eq!((lists.room.get(), lists.take(299)), (100, None));
        lists.clear();
        assert_eq!((lists.room.get(), lists.take(300)), (1000, None));
    }

    #[test]
    fn an_unused_size_loses_its_room() {
        let lists = FreeLists::new(400);
        free_new_blocks(&lists, 40, 10);
        free_new_blocks(&lists, 64, 11 * LONGEST);
        assert_eq!(lists.take(40), None);
    }
}
