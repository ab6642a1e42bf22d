//! Counts the bytes that all threads of servers allocate. The server's own allocator below it counts for each thread.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aryavarth_base::heap::CountingAllocator;
use aryavarth_server::Server;

/// Bytes that a server may allocate for each byte that it has counted. By default, clients get a
/// quarter of the memory.
const FACTOR: isize = 4;
/// Smaller allocations are compared with the count only after they add up to this many bytes.
const STEP: isize = 16 << 10;

#[global_allocator]
static ALLOCATOR: Counting = Counting;
static ALLOCATED: AtomicIsize = AtomicIsize::new(0);
static MEASUREMENT: Mutex<Option<Measurement>> = Mutex::new(None);

thread_local! {
    static IS_CLIENT: Cell<bool> = const { Cell::new(false) };
}

/// The highest values during a measurement, in bytes above those at its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Peaks {
    pub allocated: isize,
    pub counted: isize,
    /// Bytes allocated beyond [`FACTOR`] times the highest count before the allocation.
    pub uncounted: isize,
}

struct Measurement {
    server: Arc<Server>,
    allocated_before: isize,
    counted_before: isize,
    peaks: Peaks,
}

/// Waits until no other test runs. The allocations of this thread do not count.
pub fn exclusive() -> MutexGuard<'static, ()> {
    static PROCESS: Mutex<()> = Mutex::new(());
    ignore_thread();
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn ignore_thread() {
    IS_CLIENT.set(true);
}

/// Only differences between two results have a meaning.
pub fn allocated() -> isize {
    ALLOCATED.load(Relaxed)
}

pub fn measure(server: &Arc<Server>, work: impl FnOnce()) -> Peaks {
    *MEASUREMENT.lock().unwrap() = Some(Measurement {
        server: Arc::clone(server),
        allocated_before: allocated(),
        counted_before: server.data.memory().total() as isize,
        peaks: Peaks::default(),
    });
    work();
    MEASUREMENT.lock().unwrap().take().unwrap().peaks
}

fn note(change: isize) {
    if IS_CLIENT.replace(true) {
        return;
    }
    let before = ALLOCATED.fetch_add(change, Relaxed);
    if before / STEP != (before + change) / STEP
        && let Ok(Some(it)) = MEASUREMENT.lock().as_deref_mut()
    {
        let allocated = allocated() - it.allocated_before;
        let peaks = &mut it.peaks;
        peaks.allocated = peaks.allocated.max(allocated);
        peaks.counted =
            peaks.counted.max(it.server.data.memory().total() as isize - it.counted_before);
        peaks.uncounted = peaks.uncounted.max(allocated - FACTOR * peaks.counted);
    }
    IS_CLIENT.set(false);
}

struct Counting;

// SAFETY: the server's allocator gets every call unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note(layout.size() as isize);
        // SAFETY: the caller has the same obligations.
        unsafe { CountingAllocator.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        note(-(layout.size() as isize));
        // SAFETY: as above.
        unsafe { CountingAllocator.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        note(size as isize - layout.size() as isize);
        // SAFETY: as above.
        unsafe { CountingAllocator.realloc(pointer, layout, size) }
    }
}
