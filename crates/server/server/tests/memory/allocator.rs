//! A global allocator that counts the bytes allocated by all server threads. It wraps the server's
//! own allocator, which keeps per-thread counts.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aryavarth_base::heap::CountingAllocator;
use aryavarth_server::Server;

/// Number of bytes that a server may actually allocate for each byte that it charges to clients.
/// This matches the default limit for clients, which is a quarter of the memory.
const FACTOR: isize = 4;
/// Sampling granularity in bytes. Allocated and charged memory are compared only when the allocated
/// total crosses a multiple of this value.
const STEP: isize = 16 << 10;

#[global_allocator]
static ALLOCATOR: Counting = Counting;
static ALLOCATED: AtomicIsize = AtomicIsize::new(0);
static MEASUREMENT: Mutex<Option<Measurement>> = Mutex::new(None);

thread_local! {
    static IS_CLIENT: Cell<bool> = const { Cell::new(false) };
}

/// Peak memory usage during a measurement, in bytes above the level at its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryPeaks {
    pub allocated: isize,
    pub counted: isize,
    /// Peak unaccounted memory, in bytes. At any moment, the unaccounted memory is the allocated
    /// memory minus [`FACTOR`] times the highest amount charged to clients so far.
    pub uncounted: isize,
}

struct Measurement {
    server: Arc<Server>,
    allocated_before: isize,
    counted_before: isize,
    peaks: MemoryPeaks,
}

/// Acquires the lock that serializes the tests, and excludes the calling thread's allocations from
/// the count.
pub fn acquire_test_lock() -> MutexGuard<'static, ()> {
    static PROCESS: Mutex<()> = Mutex::new(());
    stop_counting_this_thread();
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn stop_counting_this_thread() {
    IS_CLIENT.set(true);
}

/// Returns the net number of bytes allocated by server threads. Only the difference between two
/// results is meaningful.
pub fn allocated_bytes() -> isize {
    ALLOCATED.load(Relaxed)
}

pub fn measure(server: &Arc<Server>, work: impl FnOnce()) -> MemoryPeaks {
    *MEASUREMENT.lock().unwrap() = Some(Measurement {
        server: Arc::clone(server),
        allocated_before: allocated_bytes(),
        counted_before: server.data.client_memory().total_bytes() as isize,
        peaks: MemoryPeaks::default(),
    });
    work();
    MEASUREMENT.lock().unwrap().take().unwrap().peaks
}

fn record_allocation(change: isize) {
    if IS_CLIENT.replace(true) {
        return;
    }
    let before = ALLOCATED.fetch_add(change, Relaxed);
    if before / STEP != (before + change) / STEP
        && let Ok(Some(it)) = MEASUREMENT.lock().as_deref_mut()
    {
        let allocated = allocated_bytes() - it.allocated_before;
        let peaks = &mut it.peaks;
        peaks.allocated = peaks.allocated.max(allocated);
        peaks.counted = peaks
            .counted
            .max(it.server.data.client_memory().total_bytes() as isize - it.counted_before);
        peaks.uncounted = peaks.uncounted.max(allocated - FACTOR * peaks.counted);
    }
    IS_CLIENT.set(false);
}

struct Counting;

// SAFETY: Every call is forwarded unchanged to `CountingAllocator`, which upholds the `GlobalAlloc`
// contract.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size() as isize);
        // SAFETY: The caller upholds the contract of `GlobalAlloc::alloc`, and `layout` is passed
        // on unchanged.
        unsafe { CountingAllocator.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        record_allocation(-(layout.size() as isize));
        // SAFETY: The caller guarantees that `pointer` was allocated with `layout` by this
        // allocator, and therefore by `CountingAllocator`.
        unsafe { CountingAllocator.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record_allocation(size as isize - layout.size() as isize);
        // SAFETY: The caller upholds the contract of `GlobalAlloc::realloc`, and every allocation
        // comes from `CountingAllocator`.
        unsafe { CountingAllocator.realloc(pointer, layout, size) }
    }
}
