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
/// A cache evicts keys to make room for its clients only if they need at most `1 / DEMAND_PART` of
/// the memory.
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
    /// Creates the client memory accounting for a process that can use `usable` bytes.
    pub fn new(usable: u64) -> ClientMemory {
        let default_limit = usize::try_from(usable / DEFAULT_PART).unwrap_or(usize::MAX);
        ClientMemory {
            total: AtomicUsize::new(0),
            peak: AtomicUsize::new(0),
            default_limit: default_limit.into(),
            demand: AtomicUsize::new(0),
            usable,
        }
    }

    /// Sets the bytes that all clients may use unless `maxmemory-clients` is set.
    pub fn set_default_limit(&self, bytes: u64) {
        self.default_limit.store(usize::try_from(bytes).unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    /// Returns the highest total that clients have asked for since the last call, in bytes. This
    /// includes refused commands, unless they are too large to make room for.
    pub fn take_peak_requested_bytes(&self) -> u64 {
        self.demand.swap(0, Ordering::Relaxed) as u64
    }

    /// Requests `bytes` of client memory for one request, whose `buffer` may already be counted in
    /// the total. Returns `true` if the memory is not available now but the server may be able to
    /// free enough.
    pub(crate) fn request_memory(&self, buffer: usize, bytes: usize) -> bool {
        let total = self.total_bytes().max(buffer).saturating_add(bytes);
        self.record_demand(total);
        total > self.default_limit.load(Ordering::Relaxed)
            && total as u64 <= self.usable / DEMAND_PART
    }

    /// Records that clients need `total` bytes.
    pub fn record_demand(&self, total: usize) {
        if total > self.demand.load(Ordering::Relaxed) && total as u64 <= self.usable / DEMAND_PART
        {
            self.demand.fetch_max(total, Ordering::Relaxed);
        }
    }

    /// Returns the memory that the process can use, in bytes.
    pub fn usable_bytes(&self) -> u64 {
        self.usable
    }

    /// Returns the memory limit for one item read from a file or a replication source. See
    /// [`input_memory_limit`].
    pub(crate) fn input_limit(&self) -> u64 {
        input_memory_limit(self.usable)
    }

    /// Returns the shared budget to which replies are charged. `limit` is the value of
    /// `maxmemory-clients`.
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

    /// Updates the total for a client whose memory has changed.
    pub fn update_usage(&self, before: usize, now: usize) {
        if now >= before {
            let total = self.total.fetch_add(now - before, Ordering::Relaxed) + (now - before);
            if total > self.peak.load(Ordering::Relaxed) {
                self.peak.fetch_max(total, Ordering::Relaxed);
            }
        } else {
            self.total.fetch_sub(before - now, Ordering::Relaxed);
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
    /// `kept`.
    pub fn shrink_to(&mut self, kept: usize) {
        let freed = self.taken.saturating_sub(kept);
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
    /// The highest usage in bytes that has been approved so far, whether charged or free.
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

    /// Raises the command's free allowance by `bytes`.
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
/// replication source. Such input is exempt from client limits. This limit leaves room for at least
/// two more copies of it.
pub fn input_memory_limit(usable: u64) -> u64 {
    usable / 3
}
