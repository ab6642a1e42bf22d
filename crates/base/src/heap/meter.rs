//! Reads and corrects the balance of a thread.

use std::cell::Cell;
use std::marker::PhantomData;

thread_local! {
    /// Bytes that this thread has allocated, less those that it has freed. It wraps around, so only
    /// differences have a meaning. It has no destructor, so the allocator can use it until the thread ends.
    static BALANCE: Cell<isize> = const { Cell::new(0) };
}

#[inline(always)]
pub(crate) fn add(bytes: isize) {
    BALANCE.with(|balance| balance.set(balance.get().wrapping_add(bytes)));
}

/// Measures what its thread allocates and frees.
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

    /// Bytes allocated since the start, less the bytes freed.
    #[inline(always)]
    pub fn growth(&self) -> isize {
        BALANCE.get().wrapping_sub(self.start)
    }

    /// As [`growth`](HeapMeter::growth), but starts again if that is negative. So freeing older memory,
    /// or that of other threads, earns no credit for later allocations.
    #[inline(always)]
    pub fn used(&mut self) -> usize {
        let growth = self.growth();
        if growth < 0 {
            self.start = self.start.wrapping_add(growth);
            return 0;
        }
        growth as usize
    }
}

/// Returns the result of `work`, and its [growth](HeapMeter::growth).
#[inline]
pub fn measure<R>(work: impl FnOnce() -> R) -> (R, isize) {
    let meter = HeapMeter::start();
    (work(), meter.growth())
}

/// Hides the growth of `work` from the meters that are running. For memory with another owner and limit.
#[inline]
pub fn exempt<R>(work: impl FnOnce() -> R) -> R {
    let _exemption = Exemption::begin();
    work()
}

/// Counts bytes that another thread or exempt work has allocated, and that this thread will free.
#[inline]
pub fn adopt(bytes: usize) {
    add(bytes as isize);
}

/// When this is dropped, earlier meters forget the growth since its start.
pub struct Exemption {
    meter: HeapMeter,
    excepted: Cell<isize>,
}

impl Exemption {
    #[inline]
    pub fn begin() -> Exemption {
        Exemption { meter: HeapMeter::start(), excepted: Cell::new(0) }
    }

    /// Runs a part of the exempt work whose growth still counts. Meters are exact within it.
    #[inline]
    pub fn except<R>(&self, work: impl FnOnce() -> R) -> R {
        self.forget();
        let result = work();
        self.excepted.set(self.meter.growth());
        result
    }

    #[inline]
    fn forget(&self) {
        add(self.excepted.get() - self.meter.growth());
    }
}

impl Drop for Exemption {
    #[inline]
    fn drop(&mut self) {
        self.forget();
    }
}
