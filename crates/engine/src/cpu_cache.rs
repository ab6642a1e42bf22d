//! Loads memory into the CPU cache before it is needed.

/// Bytes of a cache line.
const LINE: usize = 64;
/// Lines that are loaded: enough for most records.
const LINES: usize = 3;
/// Bytes that [`prefetch`] loads.
pub const PREFETCHED_BYTES: usize = LINES * LINE;

/// Starts to load the first 192 bytes, and does not wait for them.
#[inline]
pub fn prefetch(bytes: &[u8]) {
    bytes.iter().step_by(LINE).take(LINES).for_each(|byte| {
        prefetch_line(byte, || _ = std::hint::black_box(*byte));
    });
}

/// As [`prefetch`], for as many bytes as a block of elements has.
#[inline]
pub fn prefetch_block(bytes: &[u8]) {
    bytes.chunks(PREFETCHED_BYTES).take(3).for_each(prefetch);
}

/// Starts to load the line in which a value begins. Where that has no instruction, calls `load`.
#[cfg(all(target_arch = "x86_64", not(miri)))]
#[inline]
pub fn prefetch_line<T>(start: &T, _load: impl FnOnce()) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: it needs SSE, which every x86-64 CPU has.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(start).cast()) }
}

#[cfg(not(all(target_arch = "x86_64", not(miri))))]
#[inline]
pub fn prefetch_line<T>(_start: &T, load: impl FnOnce()) {
    load();
}
