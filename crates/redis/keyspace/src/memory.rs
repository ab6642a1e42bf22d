//! Accounts for the total memory of all clients, including their buffers and their running
//! commands.
//!
//! | type | what it counts | used for |
//! |---|---|---|
//! | [`MemoryMeter`] | allocations measured on one thread | a running command or search |
//! | [`MemoryCharge`] | amounts declared by its owner | a request's writes; tasks that move between threads |
//! | [`OwnedMemoryCharge`] | a fixed amount | memory that outlives its command |

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth_base::heap::HeapMeter;
use aryavarth_resp::{BufferBudget, Reply};

/// Bytes that each command may use without being charged, so that small commands still work when
/// the client budget is exhausted.
const UNCHARGED_BYTES: usize = 1 << 20;

/// Clients may use `1 / DEFAULT_PART` of the usable memory until the server has computed its memory
/// budget.
const DEFAULT_PART: u64 = 4;
/// A server that is used as a cache evicts keys to make room for client buffers, but only if the
/// buffers need at most `1 / DEMAND_PART` of the memory.
const DEMAND_PART: u64 = 6;

/// The total memory of all clients' buffers, as last updated by their workers.
#[derive(Debug)]
pub struct ClientMemory {
    total: AtomicUsize,
    /// The highest total since the last call to [`take_peak_bytes`](ClientMemory::take_peak_bytes).
    peak: AtomicUsize,
    /// The limit in bytes that applies when `maxmemory-clients` is not set.
    default_limit: AtomicUsize,
    /// The highest total that clients have requested since the last call to
    /// [`take_peak_requested_bytes`](ClientMemory::take_peak_requested_bytes).
    demand: AtomicUsize,
    usable: u64,
}

impl ClientMemory {
    /// Creates the client memory accounting for a process that can use `usable_bytes` bytes.
    pub fn new(usable_bytes: u64) -> ClientMemory {
        let default_limit = usize::try_from(usable_bytes / DEFAULT_PART).unwrap_or(usize::MAX);
        ClientMemory {
            total: AtomicUsize::new(0),
            peak: AtomicUsize::new(0),
            default_limit: default_limit.into(),
            demand: AtomicUsize::new(0),
            usable: usable_bytes,
        }
    }

    /// Sets the total memory that clients may use, in bytes. This default applies only if
    /// `maxmemory-clients` is not set.
    pub fn set_default_limit(&self, bytes: u64) {
        self.default_limit.store(usize::try_from(bytes).unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    /// Returns the peak amount of memory that all clients together have requested since the last
    /// call, in bytes. This includes the requests of rejected commands, unless they were so large
    /// that the server could not make room for them.
    pub fn take_peak_requested_bytes(&self) -> u64 {
        self.demand.swap(0, Ordering::Relaxed) as u64
    }

    /// Records that a request needs `bytes` of client memory. `buffer_bytes` is the size of the
    /// request's buffer, which may already be included in the total usage. Returns `true` if the
    /// memory is not available now but the server may be able to free enough.
    pub(crate) fn request_memory(&self, buffer_bytes: usize, bytes: usize) -> bool {
        let total = self.total_bytes().max(buffer_bytes).saturating_add(bytes);
        self.record_demand(total);
        total > self.default_limit.load(Ordering::Relaxed)
            && total as u64 <= self.usable / DEMAND_PART
    }

    /// Records that the clients together need `total_bytes` bytes of memory.
    pub fn record_demand(&self, total_bytes: usize) {
        if total_bytes > self.demand.load(Ordering::Relaxed)
            && total_bytes as u64 <= self.usable / DEMAND_PART
        {
            self.demand.fetch_max(total_bytes, Ordering::Relaxed);
        }
    }

    /// Returns the memory that the process can use, in bytes.
    pub fn usable_bytes(&self) -> u64 {
        self.usable
    }

    /// Returns the memory limit for one item read from a file or a replication source. See
    /// [`input_memory_limit`].
    pub fn input_limit(&self) -> u64 {
        input_memory_limit(self.usable)
    }

    /// Returns the memory budget that the replies to all clients count against. `limit` is the
    /// value of `maxmemory-clients`.
    pub fn budget(&self, limit: Option<usize>) -> BufferBudget<'_> {
        let limit = limit.unwrap_or_else(|| self.default_limit.load(Ordering::Relaxed));
        BufferBudget { used: &self.total, limit }
    }

    /// Returns a guard for charging memory that a command uses in addition to its reply. `limit` is
    /// the value of `maxmemory-clients`.
    pub fn new_charge(&self, limit: Option<usize>) -> MemoryCharge<'_> {
        MemoryCharge { memory: self, budget: self.budget(limit), taken: 0, left: UNCHARGED_BYTES }
    }

    /// Starts measuring a command's allocations on this thread. `limit` is the value of
    /// `maxmemory-clients`.
    #[inline]
    pub fn start_meter(&self, limit: Option<usize>) -> MemoryMeter<'_> {
        MemoryMeter { charge: self.new_charge(limit), meter: HeapMeter::start(), covered: 0 }
    }

    /// Adds `bytes` to the total until the returned guard is dropped.
    pub fn charge_owned(self: &Arc<Self>, bytes: usize) -> OwnedMemoryCharge {
        self.update_usage(0, bytes);
        OwnedMemoryCharge { memory: Arc::clone(self), bytes }
    }

    /// Releases a reply's charge, because its buffer is accounted to the client from now on.
    #[inline]
    pub fn release_reply_charge(&self, reply: &Reply<'_>) {
        if reply.charged_bytes() > 0 {
            self.update_usage(reply.charged_bytes(), 0);
        }
    }

    /// Updates the total memory usage of all clients after one client's usage has changed from
    /// `old_bytes` to `new_bytes` bytes.
    pub fn update_usage(&self, old_bytes: usize, new_bytes: usize) {
        if new_bytes >= old_bytes {
            let total = self.total.fetch_add(new_bytes - old_bytes, Ordering::Relaxed)
                + (new_bytes - old_bytes);
            if total > self.peak.load(Ordering::Relaxed) {
                self.peak.fetch_max(total, Ordering::Relaxed);
            }
        } else {
            self.total.fetch_sub(old_bytes - new_bytes, Ordering::Relaxed);
        }
    }

    /// Returns the total memory used by all clients, in bytes.
    pub fn total_bytes(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Returns the highest total since the previous call, in bytes.
    pub fn take_peak_bytes(&self) -> usize {
        self.peak.swap(0, Ordering::Relaxed).max(self.total_bytes())
    }
}

/// A guard for memory that still counts towards the client total after its command has finished.
#[derive(Debug)]
pub struct OwnedMemoryCharge {
    memory: Arc<ClientMemory>,
    bytes: usize,
}

impl Drop for OwnedMemoryCharge {
    fn drop(&mut self) {
        self.memory.update_usage(self.bytes, 0);
    }
}

/// An explicit charge against the client memory budget, which is released on drop.
#[derive(Debug)]
pub struct MemoryCharge<'m> {
    memory: &'m ClientMemory,
    budget: BufferBudget<'m>,
    /// Bytes that this charge has added to the total of all clients.
    taken: usize,
    /// Bytes that the command can still use before it must draw more from the shared budget.
    left: usize,
}

impl MemoryCharge<'_> {
    /// Charges `bytes` ahead of an allocation. Returns `false` if that would exceed the client
    /// memory budget.
    #[inline]
    pub fn try_charge(&mut self, bytes: usize) -> bool {
        match self.left.checked_sub(bytes) {
            Some(left) => {
                self.left = left;
                true
            }
            None => self.take_more(bytes),
        }
    }

    #[cold]
    fn take_more(&mut self, bytes: usize) -> bool {
        let BufferBudget { used, limit } = self.budget;
        let more = bytes.max(UNCHARGED_BYTES);
        let total = used.fetch_add(more, Ordering::Relaxed).saturating_add(more);
        self.memory.record_demand(total);
        if total > limit {
            used.fetch_sub(more, Ordering::Relaxed);
            return false;
        }
        self.taken += more;
        self.left += more - bytes;
        true
    }

    /// Charges `bytes` unconditionally, even if that exceeds the limit.
    pub fn force_charge(&mut self, bytes: usize) {
        if !self.try_charge(bytes) {
            self.budget.used.fetch_add(bytes, Ordering::Relaxed);
            self.taken += bytes;
        }
    }

    /// Returns the bytes that this charge has drawn from the shared budget.
    pub fn charged_bytes(&self) -> usize {
        self.taken
    }

    /// Releases everything charged since [`charged_bytes`](MemoryCharge::charged_bytes) returned
    /// `bytes_to_keep`.
    pub fn shrink_to(&mut self, bytes_to_keep: usize) {
        let freed = self.taken.saturating_sub(bytes_to_keep);
        self.budget.used.fetch_sub(freed, Ordering::Relaxed);
        self.taken -= freed;
    }

    /// Releases the whole charge.
    #[inline]
    pub fn release_all(&mut self) {
        if self.taken > 0 {
            self.budget.used.fetch_sub(std::mem::take(&mut self.taken), Ordering::Relaxed);
        }
        self.left = UNCHARGED_BYTES;
    }
}

impl Drop for MemoryCharge<'_> {
    fn drop(&mut self) {
        self.release_all();
    }
}

/// Measures the memory that a command allocates, excluding its reply. The peak stays charged until
/// the command finishes.
#[derive(Debug)]
pub struct MemoryMeter<'m> {
    charge: MemoryCharge<'m>,
    meter: HeapMeter,
    /// The highest memory usage that has been approved so far, in bytes. This includes any memory
    /// that was allowed without being charged to the budget.
    covered: usize,
}

impl MemoryMeter<'_> {
    /// Returns the bytes that the command has allocated and not yet freed.
    #[inline]
    pub fn used_bytes(&mut self) -> usize {
        self.meter.used_bytes()
    }

    /// Charges the command's current allocations plus `bytes` more. Returns `false` if that would
    /// exceed the client memory budget.
    #[inline]
    pub fn reserve(&mut self, bytes: usize) -> bool {
        let total = self.used_bytes().saturating_add(bytes);
        self.reserve_total(total)
    }

    /// Like [`reserve`](MemoryMeter::reserve), but takes the `total` number of bytes that the
    /// command will use.
    #[inline]
    pub fn reserve_total(&mut self, total: usize) -> bool {
        let fits = total <= self.covered || self.charge.try_charge(total - self.covered);
        if fits {
            self.covered = self.covered.max(total);
        }
        fits
    }

    /// Runs `work` with the memory limit lifted. Its memory is still counted.
    #[inline]
    pub fn without_limit<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        let limit = std::mem::replace(&mut self.charge.budget.limit, usize::MAX);
        let result = work(self);
        self.charge.budget.limit = limit;
        result
    }

    /// Lets the command allocate `bytes` more memory before it has to draw from the shared budget.
    pub fn raise_allowance(&mut self, bytes: usize) {
        self.charge.left += bytes;
    }

    /// Returns the bytes that the command has drawn from the shared budget.
    pub fn charged_bytes(&self) -> usize {
        self.charge.taken
    }

    /// Releases the whole charge and starts measuring the next command.
    #[inline]
    pub fn restart(&mut self) {
        self.charge.release_all();
        (self.meter, self.covered) = (HeapMeter::start(), 0);
    }

    /// Returns a second handle to this meter, for a closure that cannot borrow `self`.
    #[inline]
    pub fn split_off(&self) -> Self {
        MemoryMeter { charge: MemoryCharge { taken: 0, ..self.charge }, ..*self }
    }

    /// Merges a handle created by [`split_off`](MemoryMeter::split_off) back into this one.
    #[inline]
    pub fn merge(&mut self, mut other: Self) {
        self.charge.taken += std::mem::take(&mut other.charge.taken);
        if other.covered > self.covered {
            (self.covered, self.charge.left) = (other.covered, other.charge.left);
        }
    }
}

/// Returns the memory limit in bytes for one value, command or transaction read from a file or a
/// replication source. Client memory limits do not apply to such input. The result is low enough to
/// leave room for at least two more copies of the input.
pub fn input_memory_limit(usable_bytes: u64) -> u64 {
    usable_bytes / 3
}
