//! The arena that holds the nodes of a tree, shared by the readers and the writer.
//!
//! The arena consists of large *chunks* of 64-bit words. Each node occupies a *block* within a
//! chunk, whose size is a whole number of four-word *allocation units*.
//!
//! ```text
//!  directory ─▶ ┌─ chunk 0 ─┬─ chunk 1 ─┬─ … ─┐      ▓ = allocated to a node
//!               │ ▓▓▓░▓▓▓▓░ │ ▓▓░▓▓▓▓▓░ │     │      ░ = free
//!               └───────────┴───────────┴─────┘
//! ```
//!
//! Every word is atomic, and nodes refer to each other by the index of their first unit instead of
//! by pointer. The tree therefore needs no `unsafe`: a bug could produce a wrong answer, but could
//! not read memory outside the arena. Indexes are also half the size of pointers, and blocks carry
//! no allocator overhead.

use std::sync::Arc;

use super::pages::{PAGE_UNITS, PageAllocator};
use super::sync::{AtomicU64, Ordering::Relaxed};
use crate::cpu_cache::prefetch_line;
use crate::reclaim::{Guard, RcuCell, pin};

/// Number of 64-bit words in an allocation unit.
const UNIT: usize = 4;
/// Maximum number of freed blocks of each size that are cached for reuse. For scale, a batch of 800
/// random inserts copies about 90 leaves of each size.
const RECENT: usize = 128;
/// Number of 64-bit words in a cache line.
const LINE: usize = 8;
/// Size of the largest chunk in allocation units (512 KiB).
pub const MAX_CHUNK_UNITS: u32 = 1 << 14;
/// Size of the first chunk in allocation units (32 KiB). Each subsequent chunk doubles in size, up
/// to [`MAX_CHUNK_UNITS`].
const FIRST_CHUNK: u32 = if cfg!(loom) { PAGE_UNITS / 4 } else { MAX_CHUNK_UNITS >> DOUBLINGS };
const DOUBLINGS: usize = 4;
/// Maximum number of chunks per pool that are drained at a time. The limit exists because the free
/// space in a draining chunk cannot be allocated.
const MAX_DRAINING_CHUNKS: usize = 256;

/// Maximum number of chunks that 32-bit block addresses allow, which limits a tree to 128 GiB.
pub const MAX_CHUNKS: usize = (u32::MAX / MAX_CHUNK_UNITS) as usize;

/// The address of a node in the arena: the index of its first allocation unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockAddress(u32);

impl BlockAddress {
    #[inline]
    pub fn from_bits(bits: u32) -> BlockAddress {
        BlockAddress(bits)
    }

    #[inline]
    pub fn bits(self) -> u32 {
        self.0
    }
}

/// A contiguous region of arena memory. Unused slots in the tree's table of chunks hold an empty
/// chunk.
type Chunk = Arc<[AtomicU64]>;

/// The table of memory chunks that make up a tree's arena. Readers can access it without locking.
pub type Directory = RcuCell<Vec<Chunk>>;

/// A view of the arena that resolves block addresses to their contents.
#[derive(Clone, Copy)]
pub struct Memory<'a>(&'a [Chunk]);

impl<'a> Memory<'a> {
    pub fn load(directory: &'a Directory, guard: &'a Guard) -> Memory<'a> {
        Memory(directory.load(guard).map_or(&[], Vec::as_slice))
    }

    /// Returns the total heap size of all chunks in bytes.
    pub fn heap_bytes(self) -> usize {
        self.0.iter().map(|chunk| size_of_val(&**chunk)).sum()
    }

    /// Returns the words from the start of `block` to the end of its chunk, so the slice may extend
    /// past the block.
    #[inline]
    pub fn words(self, block: BlockAddress) -> &'a [AtomicU64] {
        &self.0[(block.0 / MAX_CHUNK_UNITS) as usize][(block.0 % MAX_CHUNK_UNITS) as usize * UNIT..]
    }
}

/// Loads `words` into the CPU cache, fetching all cache lines in parallel.
#[inline]
pub fn load_into_cpu_cache(words: &[AtomicU64]) {
    // The compiler does not optimize away atomic loads, even when their result is unused.
    for_each_cache_line(words, |word| _ = word.load(Relaxed));
}

/// Prefetches `words` into the CPU cache. Unlike [`load_into_cpu_cache`], this does not stall
/// subsequent instructions.
#[inline]
pub fn prefetch(words: &[AtomicU64]) {
    for_each_cache_line(words, |word| prefetch_line(word, || _ = word.load(Relaxed)));
}

/// Calls `visit` with at least one word of every cache line that `words` occupy.
#[inline]
fn for_each_cache_line(words: &[AtomicU64], visit: impl Fn(&AtomicU64)) {
    let (lines, rest) = words.as_chunks::<LINE>();
    lines.iter().for_each(|line| visit(&line[0]));
    if let Some(word) = rest.first() {
        visit(word);
    }
    // Blocks are not aligned to cache lines, so the last word may fall in an additional line.
    if let Some(word) = words.last() {
        visit(word);
    }
}

/// Returns how many of the sorted `words` are less than `limit`, using a branchless binary search.
#[inline]
pub fn count_less_than(words: &[AtomicU64], limit: u64) -> usize {
    words.partition_point(|word| word.load(Relaxed) < limit)
}

/// Copies words from `from` to `to`, which should have the same length.
#[inline]
pub fn copy(from: &[AtomicU64], to: &[AtomicU64]) {
    let (from, from_rest) = from.as_chunks::<LINE>();
    let (to, to_rest) = to.as_chunks::<LINE>();
    let copy = |(from, to): (&AtomicU64, &AtomicU64)| to.store(from.load(Relaxed), Relaxed);
    // Copy in fixed-size groups, because the compiler does not otherwise unroll a loop over
    // atomics.
    from.iter().zip(to).for_each(|(from, to)| from.iter().zip(to).for_each(copy));
    from_rest.iter().zip(to_rest).for_each(copy);
}

/// Returns the number of allocation units needed to hold `words` words.
#[inline]
pub fn words_to_allocation_units(words: usize) -> u32 {
    words.div_ceil(UNIT) as u32
}

/// The kind of node that a chunk holds. Every lookup visits inner nodes, so packing them into a few
/// memory pages avoids TLB misses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolKind {
    Inner,
    Leaves,
}

/// The allocator for tree nodes, used only by the writer.
pub struct Arena {
    chunks: Vec<Chunk>,
    owners: Vec<ChunkInfo>,
    /// Number of chunks currently allocated.
    in_use: usize,
    /// Number of chunks that defragmentation is currently emptying.
    draining: usize,
    pools: [Pool; 2],
    directory: Arc<Directory>,
    /// Whether the published directory still lists chunks that have been removed.
    has_removed: bool,
}

/// The allocator's bookkeeping for one chunk.
#[derive(Clone, Copy)]
struct ChunkInfo {
    pool: PoolKind,
    /// Number of allocation units in use in the chunk.
    used: u32,
    /// Whether defragmentation is emptying the chunk, which excludes it from new allocations.
    is_drained: bool,
}

/// The allocator state for one kind of node, either leaves or inner nodes.
struct Pool {
    pages: PageAllocator,
    /// Number of chunks in the pool.
    chunks: usize,
    /// Recently freed blocks, indexed by size. They are reused first because they need no search
    /// and are likely still in the CPU cache.
    recent: Vec<Vec<BlockAddress>>,
    /// The index of an empty chunk that is kept for reuse instead of being released.
    spare: Option<usize>,
}

impl Pool {
    fn new() -> Pool {
        let recent = vec![Vec::new(); PAGE_UNITS as usize + 1];
        Pool { pages: PageAllocator::default(), chunks: 0, recent, spare: None }
    }
}

impl Arena {
    pub fn new() -> Arena {
        let pools = [Pool::new(), Pool::new()];
        let directory = Arc::new(Directory::empty());
        Arena {
            chunks: Vec::new(),
            owners: Vec::new(),
            in_use: 0,
            draining: 0,
            pools,
            directory,
            has_removed: false,
        }
    }

    pub fn directory(&self) -> Arc<Directory> {
        Arc::clone(&self.directory)
    }

    #[inline]
    pub fn memory(&self) -> Memory<'_> {
        Memory(&self.chunks)
    }

    /// Returns the number of allocated chunks, which is at most [`MAX_CHUNKS`].
    #[inline]
    pub fn chunks_in_use(&self) -> usize {
        self.in_use
    }

    /// Returns the numbers of used and free allocation units. Blocks cached for reuse count as
    /// used.
    pub fn used_and_free_units(&self) -> (u64, u64) {
        let used: u64 = self.owners.iter().map(|owner| u64::from(owner.used)).sum();
        let all: u64 = (0..self.chunks.len()).map(|chunk| u64::from(self.size(chunk))).sum();
        (used, all - used)
    }

    /// Returns the size of a chunk in allocation units, or 0 if it has been removed.
    fn size(&self, chunk: usize) -> u32 {
        (self.chunks[chunk].len() / UNIT) as u32
    }

    /// Returns the number of allocation units in use, excluding blocks cached for reuse.
    #[cfg(test)]
    pub fn units_in_use(&self) -> u64 {
        let used: u64 = self.owners.iter().map(|owner| u64::from(owner.used)).sum();
        let recent = self.pools.iter().flat_map(|pool| pool.recent.iter().enumerate());
        used - recent.map(|(units, blocks)| (units * blocks.len()) as u64).sum::<u64>()
    }

    /// Allocates a block of the given number of units. Its initial contents are unspecified.
    #[inline]
    pub fn allocate_block(&mut self, pool: PoolKind, units: u32) -> BlockAddress {
        let recent = self.pools[pool as usize].recent.get_mut(units as usize);
        recent.and_then(Vec::pop).unwrap_or_else(|| self.allocate_uncached(pool, units))
    }

    fn allocate_uncached(&mut self, pool: PoolKind, units: u32) -> BlockAddress {
        if units > PAGE_UNITS {
            let owner = ChunkInfo { pool, used: units, is_drained: false };
            let chunk = self.add_chunk(owner, units);
            return BlockAddress(chunk as u32 * MAX_CHUNK_UNITS);
        }
        loop {
            let Pool { pages, chunks, .. } = &mut self.pools[pool as usize];
            if let Some(first) = pages.allocate(units) {
                self.owners[(first / MAX_CHUNK_UNITS) as usize].used += units;
                return BlockAddress(first);
            }
            let size = FIRST_CHUNK << (*chunks).min(DOUBLINGS);
            *chunks += 1;
            let chunk = self.add_chunk(ChunkInfo { pool, used: 0, is_drained: false }, size);
            self.pools[pool as usize].pages.mark_free(chunk as u32 * MAX_CHUNK_UNITS, size);
        }
    }

    /// Allocates a new block and copies `block` into it.
    pub fn duplicate(&mut self, pool: PoolKind, block: BlockAddress, units: u32) -> BlockAddress {
        let new = self.allocate_block(pool, units);
        let length = units as usize * UNIT;
        let memory = self.memory();
        copy(&memory.words(block)[..length], &memory.words(new)[..length]);
        new
    }

    /// Frees a block. The caller must ensure that no reader can still access it.
    #[inline]
    pub fn free(&mut self, block: BlockAddress, units: u32) {
        let ChunkInfo { pool, is_drained, .. } = self.owners[(block.0 / MAX_CHUNK_UNITS) as usize];
        match self.pools[pool as usize].recent.get_mut(units as usize) {
            Some(recent) if recent.len() < RECENT && !is_drained => recent.push(block),
            _ => self.return_to_pages(block, units),
        }
    }

    /// Empties the per-size caches of freed blocks. Otherwise a few cached blocks could prevent
    /// many chunks from being released.
    pub fn flush_free_caches(&mut self) {
        for pool in 0..self.pools.len() {
            for units in 0..=PAGE_UNITS {
                while let Some(block) = self.pools[pool].recent[units as usize].pop() {
                    self.return_to_pages(block, units);
                }
            }
        }
        self.publish_chunk_removals();
    }

    /// Returns whether defragmentation is currently emptying any chunks.
    pub fn is_draining(&self) -> bool {
        self.draining > 0
    }

    /// Returns whether `block` is in a chunk that defragmentation is emptying.
    #[inline]
    pub fn is_in_draining_chunk(&self, block: BlockAddress) -> bool {
        self.owners[(block.0 / MAX_CHUNK_UNITS) as usize].is_drained
    }

    /// Marks the most sparsely used chunks for draining. Chunks are selected for as long as their
    /// blocks fit into the remaining chunks.
    ///
    /// No new blocks are allocated from a draining chunk, and it is released once all of its blocks
    /// are free. The chunk that contains `pinned_block` is never selected. Must not be called while
    /// a previous drain is in progress.
    pub fn drain_sparse_chunks(&mut self, pinned_block: Option<BlockAddress>) {
        debug_assert!(!self.is_draining());
        // Empty the caches of freed blocks first, because they may point into the chunks about to
        // be drained.
        self.flush_free_caches();
        let pinned_chunk = pinned_block.map(|block| (block.0 / MAX_CHUNK_UNITS) as usize);
        for pool in [PoolKind::Inner, PoolKind::Leaves] {
            self.drain_pool(pool, pinned_chunk);
        }
    }

    fn drain_pool(&mut self, pool: PoolKind, kept: Option<usize>) {
        let mut room = 0;
        let mut sparse = Vec::new();
        for (chunk, owner) in self.owners.iter().enumerate() {
            let size = self.size(chunk);
            if owner.pool != pool || size == 0 {
                continue;
            }
            room += u64::from(size - owner.used);
            if owner.used > 0 && owner.used < size / 8 * 7 && kept != Some(chunk) {
                sparse.push((owner.used * 64 / size, chunk));
            }
        }
        sparse.sort_unstable();
        let mut moved = 0;
        for (_, chunk) in sparse.into_iter().take(MAX_DRAINING_CHUNKS) {
            let size = self.size(chunk);
            let used = self.owners[chunk].used;
            room -= u64::from(size - used);
            moved += u64::from(used);
            // Count on only three quarters of the free space, because some gaps are too small to
            // hold a block.
            if moved > room / 4 * 3 {
                break;
            }
            self.owners[chunk].is_drained = true;
            self.draining += 1;
            let pool = &mut self.pools[pool as usize];
            pool.pages.mark_unavailable(chunk as u32 * MAX_CHUNK_UNITS, size);
            pool.spare = pool.spare.filter(|spare| *spare != chunk);
        }
    }

    fn return_to_pages(&mut self, block: BlockAddress, units: u32) {
        let chunk = (block.0 / MAX_CHUNK_UNITS) as usize;
        self.owners[chunk].used -= units;
        if units > PAGE_UNITS {
            return self.remove_chunk(chunk);
        }
        let ChunkInfo { pool, used, is_drained } = self.owners[chunk];
        let pool = &mut self.pools[pool as usize];
        if is_drained {
            if used == 0 {
                pool.chunks -= 1;
                self.draining -= 1;
                self.remove_chunk(chunk);
            }
            return;
        }
        pool.pages.mark_free(block.0, units);
        if used > 0 {
            return;
        }
        match pool.spare {
            Some(spare) if spare != chunk && self.owners[spare].used == 0 => {
                let size = self.chunks[chunk].len() / UNIT;
                pool.pages.mark_unavailable(chunk as u32 * MAX_CHUNK_UNITS, size as u32);
                pool.chunks -= 1;
                self.remove_chunk(chunk);
            }
            _ => pool.spare = Some(chunk),
        }
    }

    fn add_chunk(&mut self, owner: ChunkInfo, units: u32) -> usize {
        let words = units as usize * UNIT;
        let chunk: Chunk = (0..words).map(|_| AtomicU64::new(0)).collect();
        let unused = self.chunks.iter().position(|chunk| chunk.is_empty());
        let number = unused.unwrap_or(self.chunks.len());
        // The capacity checks reject writes long before this limit is reached.
        assert!(number < MAX_CHUNKS, "a tree has at most 128 GiB");
        self.in_use += 1;
        if number == self.chunks.len() {
            self.chunks.push(chunk);
            self.owners.push(owner);
        } else {
            (self.chunks[number], self.owners[number]) = (chunk, owner);
        }
        self.publish();
        number
    }

    fn remove_chunk(&mut self, number: usize) {
        self.chunks[number] = Arc::new([]);
        self.in_use -= 1;
        self.has_removed = true;
    }

    /// Publishes a new chunk directory that omits the removed chunks. Their memory is freed once
    /// the current readers finish. Removals are published in batches, because each publication
    /// copies the whole directory.
    #[inline]
    pub fn publish_chunk_removals(&mut self) {
        if self.has_removed {
            self.publish();
        }
    }

    fn publish(&mut self) {
        self.has_removed = false;
        self.directory.replace(Some(self.chunks.clone()), &pin());
    }
}
