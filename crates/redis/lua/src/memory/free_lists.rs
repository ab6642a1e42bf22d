//! Caches the small blocks that Lua frees, so that later allocations can reuse them.
//!
//! The garbage collector frees thousands of closures, tables and strings at a time. glibc caches
//! only seven blocks of each size and coalesces the rest, which it then has to split again for the
//! next scripts.
//!
//! # Invariants
//! - Each block is a separate allocation of exactly its size, so the `mlua` allocator can free it,
//!   and a live block pins no other memory.
//! - The first word of a free block points to the next free block of the same size.

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ptr::NonNull;

use mlua::ffi;

type Link = Option<NonNull<u8>>;

/// Size of the largest block that is cached, in bytes. It fits a table with 16 fields.
const LONGEST: usize = 640;

pub(super) struct FreeLists {
    /// The head of each free list, indexed by block size.
    first: Box<[Cell<Link>; LONGEST + 1]>,
    /// Remaining capacity of the cache, in bytes.
    room: Cell<usize>,
    /// The block size of the free list that eviction visited last. Eviction visits the lists in
    /// round-robin order.
    evicted: Cell<usize>,
}

pub(super) fn layout(size: usize) -> Option<Layout> {
    Layout::from_size_align(size, ffi::SYS_MIN_ALIGN).ok()
}

impl FreeLists {
    /// Creates empty free lists that hold at most `capacity` bytes in total.
    pub fn new(capacity: usize) -> FreeLists {
        let first = Box::new([const { Cell::new(None) }; LONGEST + 1]);
        FreeLists { first, room: Cell::new(capacity), evicted: Cell::new(0) }
    }

    #[inline]
    pub fn take_block(&self, size: usize) -> Option<NonNull<u8>> {
        let first = self.first.get(size)?;
        let block = first.get()?;
        // SAFETY: `free` wrote a link to the start of every block on the list.
        first.set(unsafe { block.cast::<Link>().read() });
        self.room.set(self.room.get() + size);
        #[cfg(all(target_arch = "x86_64", not(miri)))]
        if let Some(next) = first.get() {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            // SAFETY: every x86-64 CPU supports SSE. The prefetch keeps the next call from stalling
            // when it reads the free-list pointer stored in `next`.
            unsafe { _mm_prefetch::<_MM_HINT_T0>(next.as_ptr().cast()) };
        }
        Some(block)
    }

    /// Adds a block to its free list, or returns it to the global allocator if it cannot be cached.
    ///
    /// # Safety
    /// The block must come from the global allocator with the [`layout`] for `size`, and must not
    /// be used again.
    #[inline]
    pub unsafe fn free(&self, block: NonNull<u8>, size: usize) {
        if (size_of::<Link>()..=LONGEST).contains(&size) {
            if let Some(room) = self.room.get().checked_sub(size) {
                self.room.set(room);
                let next = self.first[size].replace(Some(block));
                // SAFETY: the caller has given up the block, which is large enough and aligned for
                // a `Link`.
                return unsafe { block.cast::<Link>().write(next) };
            }
            self.evict();
        }
        // SAFETY: the caller guarantees that the block came from the global allocator with this
        // size and is no longer used.
        unsafe { release(block, size) }
    }

    /// Releases one cached block, cycling through the sizes on successive calls. Otherwise, sizes
    /// that scripts no longer use would occupy the whole cache.
    fn evict(&self) {
        let size = self.evicted.get() % LONGEST + 1;
        self.evicted.set(size);
        if let Some(block) = self.take_block(size) {
            // SAFETY: every cached block was passed to `free`, which has the same requirements as
            // `release`.
            unsafe { release(block, size) }
        }
    }

    pub fn clear(&self) {
        for size in 0..=LONGEST {
            while let Some(block) = self.take_block(size) {
                // SAFETY: every cached block was passed to `free`, which has the same requirements
                // as `release`.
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

/// Returns a block to the global allocator.
///
/// # Safety
/// The requirements of [`FreeLists::free`] apply.
unsafe fn release(block: NonNull<u8>, size: usize) {
    let layout = layout(size).expect("the block was allocated with it");
    // SAFETY: the caller guarantees that the block came from the global allocator with this layout.
    unsafe { alloc::dealloc(block.as_ptr(), layout) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn free_new_blocks(lists: &FreeLists, size: usize, count: usize) {
        for _ in 0..count {
            // SAFETY: the size is not zero.
            let block = NonNull::new(unsafe { alloc::alloc(layout(size).unwrap()) }).unwrap();
            // SAFETY: the block was just allocated with the layout for `size`.
            unsafe { lists.free(block, size) }
        }
    }

    #[test]
    fn only_blocks_that_fit_are_kept() {
        let lists = FreeLists::new(1000);
        for size in [1, LONGEST + 1, 300] {
            free_new_blocks(&lists, size, 5);
        }
        assert_eq!((lists.room.get(), lists.take_block(299)), (100, None));
        lists.clear();
        assert_eq!((lists.room.get(), lists.take_block(300)), (1000, None));
    }

    #[test]
    fn blocks_of_an_unused_size_are_evicted() {
        let lists = FreeLists::new(400);
        free_new_blocks(&lists, 40, 10);
        free_new_blocks(&lists, 64, 11 * LONGEST);
        assert_eq!(lists.take_block(40), None);
    }
}
