//! Measures and adjusts each thread's allocation balance: the bytes it has allocated minus the
//! bytes it has freed.

use std::cell::Cell;
use std::marker::PhantomData;

thread_local! {
    /// Bytes allocated by this thread minus bytes freed by it. The counter wraps around, so only
    /// differences are meaningful. It has no destructor, which lets the allocator use it until the
    /// thread exits.
    static BALANCE: Cell<isize> = const { Cell::new(0) };
    /// The highest balance that was sampled for the thread's [`PeakMeter`].
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

/// Minimum size of an allocation that samples the peak, in bytes. Smaller allocations stay cheap,
/// and are included in the next sample.
const SAMPLED_BYTES: isize = 4096;

#[inline(always)]
pub(crate) fn record_allocation(bytes: isize) {
    BALANCE.with(|balance| balance.set(balance.get().wrapping_add(bytes)));
}

/// Like [`record_allocation`], but also samples the peak if the allocation is large.
#[inline(always)]
pub(super) fn record_growth(bytes: isize) {
    record_allocation(bytes);
    if bytes >= SAMPLED_BYTES {
        sample_peak();
    }
}

#[inline(always)]
fn sample_peak() {
    if BALANCE.get().wrapping_sub(PEAK.get()) > 0 {
        PEAK.set(BALANCE.get());
    }
}

/// Measures the highest growth of a thread's heap. A thread can use only one such meter at a time.
pub(super) struct PeakMeter(HeapMeter);

impl PeakMeter {
    pub fn start() -> PeakMeter {
        PEAK.set(BALANCE.get());
        PeakMeter(HeapMeter::start())
    }

    /// Returns the highest growth in bytes, and restarts the meter.
    pub fn take_peak_bytes(&mut self) -> usize {
        sample_peak();
        let peak = PEAK.get().wrapping_sub(self.0.start);
        *self = PeakMeter::start();
        usize::try_from(peak).unwrap_or(0)
    }
}

/// Measures the net heap allocation of the thread that started the meter.
#[derive(Clone, Copy, Debug)]
pub struct HeapMeter {
    start: isize,
    on_thread: PhantomData<*const ()>,
}

impl HeapMeter {
    #[inline(always)]
    pub fn start() -> HeapMeter {
        HeapMeter { start: BALANCE.get(), on_thread: PhantomData }
    }

    /// Returns the bytes allocated minus the bytes freed since the meter was started.
    #[inline(always)]
    pub fn net_allocated_bytes(&self) -> isize {
        BALANCE.get().wrapping_sub(self.start)
    }

    /// Returns [`net_allocated_bytes`](HeapMeter::net_allocated_bytes). If that value is negative,
    /// this resets the meter and returns 0. As a result, freeing memory that was allocated earlier
    /// or by another thread does not hide later allocations.
    #[inline(always)]
    pub fn used_bytes(&mut self) -> usize {
        let growth = self.net_allocated_bytes();
        if growth < 0 {
            self.start = self.start.wrapping_add(growth);
            return 0;
        }
        growth as usize
    }
}

/// Runs `work` and returns its result together with the heap
/// [growth](HeapMeter::net_allocated_bytes) it caused, in bytes.
#[inline]
pub fn measure_heap_growth<R>(work: impl FnOnce() -> R) -> (R, isize) {
    let meter = HeapMeter::start();
    (work(), meter.net_allocated_bytes())
}

/// Runs `work` without charging its allocations to the meters that are already running. Use this
/// for memory that belongs to another owner and counts against a different limit.
#[inline]
pub fn run_unmetered<R>(work: impl FnOnce() -> R) -> R {
    let _exemption = UnmeteredGuard::begin();
    work()
}

/// Adds `bytes` to this thread's allocation balance. Use this for memory that the thread will free
/// but was never charged for, because it was allocated on another thread or without metering.
#[inline]
pub fn charge_to_current_thread(bytes: usize) {
    record_allocation(bytes as isize);
}

/// A guard that exempts allocations from metering. When it is dropped, the heap growth since its
/// creation is subtracted from all meters that were started earlier.
pub struct UnmeteredGuard {
    meter: HeapMeter,
    excepted: Cell<isize>,
}

impl UnmeteredGuard {
    #[inline]
    pub fn begin() -> UnmeteredGuard {
        UnmeteredGuard { meter: HeapMeter::start(), excepted: Cell::new(0) }
    }

    /// Runs `work` with this guard suspended, so that the allocations of `work` are counted. Heap
    /// meters report exact values while `work` runs.
    #[inline]
    pub fn run_metered<R>(&self, work: impl FnOnce() -> R) -> R {
        self.forget();
        let result = work();
        self.excepted.set(self.meter.net_allocated_bytes());
        result
    }

    #[inline]
    fn forget(&self) {
        record_allocation(self.excepted.get() - self.meter.net_allocated_bytes());
    }
}

impl Drop for UnmeteredGuard {
    #[inline]
    fn drop(&mut self) {
        self.forget();
    }
}
