//! The total memory of all clients: their buffers, and what their commands use.
//!
//! | type | counts | for |
//! |---|---|---|
//! | [`Metered`] | what the allocator measures on one thread | a command or a search while it runs |
//! | [`Charge`] | what its owner declares | the writes of a unit; tasks that move between threads |
//! | [`Held`] | a fixed amount | what outlives its command |

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth_base::heap::HeapMeter;
use aryavarth_resp::{Budget, Reply};

/// Memory that each command may use without a charge, in bytes. So small commands work on a server
/// whose clients use all their memory.
const FREE: usize = 1 << 20;

/// The part of the usable memory for all clients, until the server has planned its memory budget.
const DEFAULT_PART: u64 = 4;
/// A cache evicts keys for the sake of its clients only if they need at most 1/n of the memory.
const DEMAND_PART: u64 = 6;

/// The total memory of all clients' buffers, as last updated by their workers.
#[derive(Debug)]
pub struct ClientMemory {
    total: AtomicUsize,
    /// The highest total since [`take_peak`](ClientMemory::take_peak).
    peak: AtomicUsize,
    /// The limit if none is set.
    default_limit: AtomicUsize,
    /// See [`take_demand`](ClientMemory::take_demand).
    demand: AtomicUsize,
    usable: u64,
}

impl ClientMemory {
    /// `usable` is the memory that the process can use, in bytes.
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
    pub fn take_demand(&self) -> u64 {
        self.demand.swap(0, Ordering::Relaxed) as u64
    }

    /// Asks the budget for `bytes` for one request, whose buffer may already be part of the total.
    /// Returns whether they exceed the default limit now, but the server may still make room for them.
    pub(crate) fn request_room(&self, buffer: usize, bytes: usize) -> bool {
        let total = self.total().max(buffer).saturating_add(bytes);
        self.note_demand(total);
        total > self.default_limit.load(Ordering::Relaxed)
            && total as u64 <= self.usable / DEMAND_PART
    }

    /// Records that clients need `total` bytes.
    pub fn note_demand(&self, total: usize) {
        if total > self.demand.load(Ordering::Relaxed) && total as u64 <= self.usable / DEMAND_PART
        {
            self.demand.fetch_max(total, Ordering::Relaxed);
        }
    }

    /// The memory that the process can use, in bytes.
    pub fn usable(&self) -> u64 {
        self.usable
    }

    /// See [`memory_for_input`].
    pub(crate) fn for_input(&self) -> u64 {
        memory_for_input(self.usable)
    }

    /// What replies take their memory from. `limit` is `maxmemory-clients`.
    pub fn budget(&self, limit: Option<usize>) -> Budget<'_> {
        let limit = limit.unwrap_or_else(|| self.default_limit.load(Ordering::Relaxed));
        Budget { used: &self.total, limit }
    }

    /// Begins to charge a command with memory besides its reply. `limit` is `maxmemory-clients`.
    pub fn charge(&self, limit: Option<usize>) -> Charge<'_> {
        Charge { memory: self, budget: self.budget(limit), taken: 0, left: FREE }
    }

    /// Begins to measure the memory of a command on this thread. `limit` is `maxmemory-clients`.
    #[inline]
    pub fn metered(&self, limit: Option<usize>) -> Metered<'_> {
        Metered { charge: self.charge(limit), meter: HeapMeter::start(), covered: 0 }
    }

    /// Counts `bytes` until the result is dropped.
    pub fn hold(self: &Arc<Self>, bytes: usize) -> Held {
        self.change(0, bytes);
        Held { memory: Arc::clone(self), bytes }
    }

    /// Ends the charge of a reply, as the buffer belongs to a client from now on.
    #[inline]
    pub fn hand_over(&self, reply: &Reply<'_>) {
        if reply.charged() > 0 {
            self.change(reply.charged(), 0);
        }
    }

    /// Updates the total for a client whose memory has changed.
    pub fn change(&self, before: usize, now: usize) {
        if now >= before {
            let total = self.total.fetch_add(now - before, Ordering::Relaxed) + (now - before);
            if total > self.peak.load(Ordering::Relaxed) {
                self.peak.fetch_max(total, Ordering::Relaxed);
            }
        } else {
            self.total.fetch_sub(before - now, Ordering::Relaxed);
        }
    }

    /// In bytes.
    pub fn total(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Returns the highest total since the previous call, in bytes.
    pub fn take_peak(&self) -> usize {
        self.peak.swap(0, Ordering::Relaxed).max(self.total())
    }
}

/// Memory that counts after its command has ended.
#[derive(Debug)]
pub struct Held {
    memory: Arc<ClientMemory>,
    bytes: usize,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.memory.change(self.bytes, 0);
    }
}

/// Declared memory. It is given back when this is dropped.
#[derive(Debug)]
pub struct Charge<'m> {
    memory: &'m ClientMemory,
    budget: Budget<'m>,
    /// Bytes that this charge has added to the total of all clients.
    taken: usize,
    /// Bytes that the command may use before it takes more.
    left: usize,
}

impl Charge<'_> {
    /// Called before so many further bytes are allocated. Returns `false` if clients may not use them.
    #[inline]
    pub fn take(&mut self, bytes: usize) -> bool {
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
        let Budget { used, limit } = self.budget;
        let more = bytes.max(FREE);
        let total = used.fetch_add(more, Ordering::Relaxed).saturating_add(more);
        self.memory.note_demand(total);
        if total > limit {
            used.fetch_sub(more, Ordering::Relaxed);
            return false;
        }
        self.taken += more;
        self.left += more - bytes;
        true
    }

    /// Counts bytes that cannot be refused, even beyond the limit.
    pub fn force(&mut self, bytes: usize) {
        if !self.take(bytes) {
            self.budget.used.fetch_add(bytes, Ordering::Relaxed);
            self.taken += bytes;
        }
    }

    /// Bytes that count for all clients.
    pub fn taken(&self) -> usize {
        self.taken
    }

    /// Gives back what was taken since [`taken`](Charge::taken) returned `kept`.
    pub fn shrink_to(&mut self, kept: usize) {
        let freed = self.taken.saturating_sub(kept);
        self.budget.used.fetch_sub(freed, Ordering::Relaxed);
        self.taken -= freed;
    }

    /// Gives everything back.
    #[inline]
    pub fn end(&mut self) {
        if self.taken > 0 {
            self.budget.used.fetch_sub(std::mem::take(&mut self.taken), Ordering::Relaxed);
        }
        self.left = FREE;
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

/// The measured memory of a command, besides its reply. Its peak counts until the command ends.
#[derive(Debug)]
pub struct Metered<'m> {
    charge: Charge<'m>,
    meter: HeapMeter,
    /// The most bytes that the command has needed so far, or may use without a charge.
    covered: usize,
}

impl Metered<'_> {
    /// Bytes that the command has allocated, and not freed.
    #[inline]
    pub fn used(&mut self) -> usize {
        self.meter.used()
    }

    /// Covers what the command has allocated, and `bytes` that it allocates next. Returns `false` if
    /// clients may not use that much.
    #[inline]
    pub fn reserve(&mut self, bytes: usize) -> bool {
        let total = self.used().saturating_add(bytes);
        self.cover(total)
    }

    /// As [`reserve`](Metered::reserve), for a command that will have `total` bytes in all.
    #[inline]
    pub fn cover(&mut self, total: usize) -> bool {
        let fits = total <= self.covered || self.charge.take(total - self.covered);
        if fits {
            self.covered = self.covered.max(total);
        }
        fits
    }

    /// Refuses nothing during `work`, but counts it.
    #[inline]
    pub fn without_limit<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        let limit = std::mem::replace(&mut self.charge.budget.limit, usize::MAX);
        let result = work(self);
        self.charge.budget.limit = limit;
        result
    }

    /// Allows `bytes` more without counting them.
    pub fn allow(&mut self, bytes: usize) {
        self.charge.left += bytes;
    }

    /// Bytes that count for all clients.
    pub fn taken(&self) -> usize {
        self.charge.taken
    }

    /// Gives everything back, and begins to measure the next command.
    #[inline]
    pub fn restart(&mut self) {
        self.charge.end();
        (self.meter, self.covered) = (HeapMeter::start(), 0);
    }

    /// A second handle, for a closure that cannot borrow this one.
    #[inline]
    pub fn split_off(&self) -> Self {
        Metered { charge: Charge { taken: 0, ..self.charge }, ..*self }
    }

    /// Undoes [`split_off`](Metered::split_off).
    #[inline]
    pub fn absorb(&mut self, mut other: Self) {
        self.charge.taken += std::mem::take(&mut other.charge.taken);
        if other.covered > self.covered {
            (self.covered, self.charge.left) = (other.covered, other.charge.left);
        }
    }
}

/// Maximum memory for one value, command or transaction of a file or a source, in bytes, if the process can
/// use `usable` bytes. The limits for clients do not apply to them, and the server needs at least two more copies.
pub fn memory_for_input(usable: u64) -> u64 {
    usable / 3
}
