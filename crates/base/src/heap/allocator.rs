//! The allocator that keeps the balance of each thread.

use std::alloc::{GlobalAlloc, Layout, System};

use super::meter::add;

/// The allocator of the system. It adds each block to the balance of the calling thread.
pub struct CountingAllocator;

/// The bytes that glibc uses for a block: a header of 8 bytes, a multiple of 16, and at least 32.
#[inline(always)]
fn footprint(size: usize) -> isize {
    (if size < 24 { 32 } else { (size + 23) & !15 }) as isize
}

// SAFETY: the allocator of the system gets every call unchanged. `add` neither allocates nor panics.
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        add(footprint(layout.size()));
        // SAFETY: the caller has the same obligations.
        unsafe { System.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        add(footprint(layout.size()));
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        add(footprint(layout.size()).wrapping_neg());
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        add(footprint(size).wrapping_sub(footprint(layout.size())));
        // SAFETY: as above.
        unsafe { System.realloc(pointer, layout, size) }
    }
}
