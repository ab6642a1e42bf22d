//! A global allocator that tracks the net number of bytes allocated by each thread.

use std::alloc::{GlobalAlloc, Layout, System};

use super::meter::{record_allocation, record_growth};

/// A wrapper around the system allocator that records every allocation and deallocation in the
/// calling thread's balance.
pub struct CountingAllocator;

/// Returns the number of bytes that glibc uses for an allocation of `size` bytes: it adds an 8-byte
/// header and rounds up to a multiple of 16, with a minimum of 32.
#[inline(always)]
fn footprint(size: usize) -> isize {
    (if size < 24 { 32 } else { (size + 23) & !15 }) as isize
}

// SAFETY: every call is forwarded unchanged to the system allocator, and `add` neither allocates
// nor panics.
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_growth(footprint(layout.size()));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`, which is all that
        // `System.alloc` requires.
        unsafe { System.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record_growth(footprint(layout.size()));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc_zeroed`, which is all that
        // `System.alloc_zeroed` requires.
        unsafe { System.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        record_allocation(footprint(layout.size()).wrapping_neg());
        // SAFETY: the caller guarantees that `pointer` was allocated with `layout` by this
        // allocator, and therefore by `System`.
        unsafe { System.dealloc(pointer, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record_growth(footprint(size).wrapping_sub(footprint(layout.size())));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`, and every block of
        // this allocator comes from `System`.
        unsafe { System.realloc(pointer, layout, size) }
    }
}
