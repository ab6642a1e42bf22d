//! The total memory of all clients' buffers, and the charges of their commands.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth_resp::{Budget, Reply};

/// Memory that each command may use without a charge, in bytes. So small commands work on a server
/// whose clients use all their memory.
const FREE: usize = 1 << 20;

/// The part of the usable memory for all clients, if no limit is set.
const DEFAULT_PART: u64 = 4;

/// The total memory of all clients' buffers, as last updated by their workers.
#[derive(Debug)]
pub struct ClientMemory {
    total: AtomicUsize,
    /// The limit if none is set.
    default_limit: usize,
    usable: u64,
}

impl ClientMemory {
    /// `usable` is the memory that the process can use, in bytes.
    pub fn new(usable: u64) -> ClientMemory {
        let default_limit = usize::try_from(usable / DEFAULT_PART).unwrap_or(usize::MAX);
        ClientMemory { total: AtomicUsize::new(0), default_limit, usable }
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
        Budget { used: &self.total, limit: limit.unwrap_or(self.default_limit) }
    }

    /// Begins to charge a command with memory besides its reply. `limit` is `maxmemory-clients`.
    pub fn charge(&self, limit: Option<usize>) -> Charge<'_> {
        Charge { budget: self.budget(limit), taken: 0, left: FREE }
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
            self.total.fetch_add(now - before, Ordering::Relaxed);
        } else {
            self.total.fetch_sub(before - now, Ordering::Relaxed);
        }
    }

    /// In bytes.
    pub fn total(&self) -> usize {
        self.total.load(Ordering::Relaxed)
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

/// Memory that a command uses for a while. It is given back when this is dropped.
#[derive(Debug)]
pub struct Charge<'m> {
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
        let (Budget { used, limit }, more) = (self.budget, bytes.max(FREE));
        if used.fetch_add(more, Ordering::Relaxed).saturating_add(more) > limit {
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

    /// Refuses nothing from now on.
    pub fn lift_limit(&mut self) {
        self.budget.limit = usize::MAX;
    }

    /// Allows `bytes` more without counting them.
    pub fn allow(&mut self, bytes: usize) {
        self.left += bytes;
    }

    /// Bytes that count for all clients.
    pub fn taken(&self) -> usize {
        self.taken
    }

    /// The bytes to take so that `total` bytes are covered.
    pub fn lacks(&self, total: usize) -> usize {
        if total <= self.taken + self.left { 0 } else { total - self.taken }
    }

    /// A second charge, which gets the bytes that are left.
    #[inline]
    pub fn split_off(&mut self) -> Self {
        Charge { budget: self.budget, taken: 0, left: std::mem::take(&mut self.left) }
    }

    /// Undoes [`split_off`](Charge::split_off).
    #[inline]
    pub fn absorb(&mut self, mut other: Self) {
        self.taken += std::mem::take(&mut other.taken);
        self.left += other.left;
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

/// Maximum memory for one value, command or transaction of a file or a source, in bytes, if the process can
/// use `usable` bytes. The limits for clients do not apply to them, and the server needs at least two more copies.
pub fn memory_for_input(usable: u64) -> u64 {
    usable / 3
}
