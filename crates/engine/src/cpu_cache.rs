//! Loads memory into the CPU cache before it is needed.

/// Size of a cache line in bytes.
const LINE: usize = 64;
/// Number of cache lines to prefetch, which is enough for most records.
const LINES: usize = 3;
/// Bytes that [`prefetch`] loads.
pub const PREFETCHED_BYTES: usize = LINES * LINE;

/// Starts loading the first 192 bytes into the CPU cache, without waiting for them.
#[inline]
pub fn prefetch(bytes: &[u8]) {
    bytes.iter().step_by(LINE).take(LINES).for_each(|byte| {
        prefetch_line(byte, || _ = std::hint::black_box(*byte));
    });
}

/// Prefetches like [`prefetch`], but enough bytes for a whole block of collection elements.
#[inline]
pub fn prefetch_block(bytes: &[u8]) {
    bytes.chunks(PREFETCHED_BYTES).take(3).for_each(prefetch);
}

/// Prefetches the cache line that contains `start`. On targets without a prefetch instruction,
/// calls `load` instead.
#[cfg(all(target_arch = "x86_64", not(miri)))]
#[inline]
pub fn prefetch_line<T>(start: &T, _load: impl FnOnce()) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: `_mm_prefetch` only requires SSE, which every x86-64 CPU supports.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(start).cast()) }
}

#[cfg(not(all(target_arch = "x86_64", not(miri))))]
#[inline]
pub fn prefetch_line<T>(_start: &T, load: impl FnOnce()) {
    load();
}
