//! The memory of a tree: chunks of words, which readers and the writer share.
//!
//! ```text
//!  directory ─▶ ┌─ chunk 0 ─┬─ chunk 1 ─┬─ … ─┐      a unit has 4 words. A block, the memory of a
//!               │ ▓▓▓░▓▓▓▓░ │ ▓▓░▓▓▓▓▓░ │     │      node, has the units it needs and no header
//!               └───────────┴───────────┴─────┘
//! ```
//!
//! Each word is an atomic, and a node refers to another by the number of its first unit. So the
//! tree needs no `unsafe`: a mistake in it could give a wrong answer, but not read foreign memory.
//! Numbers are also half as large as pointers, and blocks have no overhead of an allocator.

use std::hint::select_unpredictable;
use std::sync::Arc;

use super::pages::{PAGE, Pages};
use super::sync::{AtomicU64, Ordering::Relaxed};
use crate::cpu_cache::prefetch_line;
use crate::reclaim::{Guard, Published, pin};

/// Words in a unit.
const UNIT: usize = 4;
/// Maximum number of free blocks of each size that are kept for the next use. A batch of 800 random
/// inserts copies about 90 leaves of each size.
const RECENT: usize = 128;
/// Words in a cache line.
const LINE: usize = 8;
/// Units in the largest chunk: 512 KiB.
pub const CHUNK: u32 = 1 << 14;
/// Units in the first chunk: 32 KiB. Each next one has twice as many, up to [`CHUNK`].
const FIRST_CHUNK: u32 = if cfg!(loom) { PAGE / 4 } else { CHUNK >> DOUBLINGS };
const DOUBLINGS: usize = 4;
/// Maximum number of chunks of a use that are drained together. Their free memory cannot be used
/// meanwhile.
const MOST_DRAINED: usize = 256;

/// Maximum number of chunks: blocks are numbered with 32 bits. A tree then has 128 GiB.
pub const MAX_CHUNKS: usize = (u32::MAX / CHUNK) as usize;

/// The memory of a node, by the number of its first unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block(u32);

impl Block {
    #[inline]
    pub fn from_bits(bits: u32) -> Block {
        Block(bits)
    }

    #[inline]
    pub fn bits(self) -> u32 {
        self.0
    }
}

/// A number of words. An unused place in the directory has an empty one.
type Chunk = Arc<[AtomicU64]>;

/// The chunks of a tree, as readers see them.
pub type Directory = Published<Vec<Chunk>>;

/// Access to the words of all blocks.
#[derive(Clone, Copy)]
pub struct Memory<'a>(&'a [Chunk]);

impl<'a> Memory<'a> {
    pub fn load(directory: &'a Directory, guard: &'a Guard) -> Memory<'a> {
        Memory(directory.load(guard).map_or(&[], Vec::as_slice))
    }

    /// Heap size of all chunks in bytes.
    pub fn bytes(self) -> usize {
        self.0.iter().map(|chunk| size_of_val(&**chunk)).sum()
    }

    /// The words from the start of `block` on. They continue behind its end.
    #[inline]
    pub fn words(self, block: Block) -> &'a [AtomicU64] {
        &self.0[(block.0 / CHUNK) as usize][(block.0 % CHUNK) as usize * UNIT..]
    }
}

/// Loads `words` into the CPU cache, all lines at the same time.
#[inline]
pub fn touch(words: &[AtomicU64]) {
    // The compiler keeps atomic loads, even if the result is not used.
    words.iter().step_by(LINE).for_each(|word| _ = word.load(Relaxed));
}

/// As [`touch`], but later instructions do not wait for the words.
#[inline]
pub fn prefetch(words: &[AtomicU64]) {
    // Blocks do not begin with a line, so the last word may be in one more.
    for word in words.iter().step_by(LINE).chain(words.last()) {
        prefetch_line(word, || _ = word.load(Relaxed));
    }
}

/// Number of words that are less than `limit`, if they are in order.
#[inline]
pub fn count_less(words: &[AtomicU64], limit: u64) -> usize {
    let mut first = 0;
    let mut rest = words.len();
    while rest > 1 {
        let half = rest / 2;
        let is_less = words[first + half - 1].load(Relaxed) < limit;
        first = select_unpredictable(is_less, first + half, first);
        rest -= half;
    }
    first + usize::from(words.get(first).is_some_and(|word| word.load(Relaxed) < limit))
}

/// Copies as many words as the shorter slice has.
#[inline]
pub fn copy(from: &[AtomicU64], to: &[AtomicU64]) {
    let (from, from_rest) = from.as_chunks::<LINE>();
    let (to, to_rest) = to.as_chunks::<LINE>();
    let copy = |(from, to): (&AtomicU64, &AtomicU64)| to.store(from.load(Relaxed), Relaxed);
    // The compiler does not unroll a loop over atomics.
    from.iter().zip(to).for_each(|(from, to)| from.iter().zip(to).for_each(copy));
    from_rest.iter().zip(to_rest).for_each(copy);
}

/// Units that a block of `words` words needs.
#[inline]
pub fn units(words: usize) -> u32 {
    words.div_ceil(UNIT) as u32
}

/// What a chunk is for. Every search visits inner nodes. Together they are on few pages of memory,
/// so the CPU knows where all of them are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    Inner,
    Leaves,
}

/// The writer's part of the memory.
pub struct Arena {
    chunks: Vec<Chunk>,
    owners: Vec<Owner>,
    /// Number of chunks that have memory.
    in_use: usize,
    /// Number of chunks that are drained.
    draining: usize,
    pools: [Pool; 2],
    directory: Arc<Directory>,
    /// Whether the directory still has chunks that were removed.
    has_removed: bool,
}

/// What the writer knows of a chunk.
#[derive(Clone, Copy)]
struct Owner {
    pool: Use,
    /// Units in use.
    used: u32,
    /// Whether the chunk is being emptied: no new block is taken from it.
    is_drained: bool,
}

/// The chunks of one use.
struct Pool {
    pages: Pages,
    /// Number of chunks.
    chunks: usize,
    /// Freed blocks by size, which are taken first: they are in the CPU cache, and found at once.
    recent: Vec<Vec<Block>>,
    /// An empty chunk that is kept.
    spare: Option<usize>,
}

impl Pool {
    fn new() -> Pool {
        let recent = vec![Vec::new(); PAGE as usize + 1];
        Pool { pages: Pages::default(), chunks: 0, recent, spare: None }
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

    /// Number of chunks in use, at most [`MAX_CHUNKS`].
    #[inline]
    pub fn chunks_in_use(&self) -> usize {
        self.in_use
    }

    /// Number of units in use, including blocks that are kept for the next use, and of free ones.
    pub fn units(&self) -> (u64, u64) {
        let used: u64 = self.owners.iter().map(|owner| u64::from(owner.used)).sum();
        let all: u64 = (0..self.chunks.len()).map(|chunk| u64::from(self.size(chunk))).sum();
        (used, all - used)
    }

    /// Units of a chunk. 0 if it was removed.
    fn size(&self, chunk: usize) -> u32 {
        (self.chunks[chunk].len() / UNIT) as u32
    }

    /// Units in use.
    #[cfg(test)]
    pub fn used(&self) -> u64 {
        let used: u64 = self.owners.iter().map(|owner| u64::from(owner.used)).sum();
        let recent = self.pools.iter().flat_map(|pool| pool.recent.iter().enumerate());
        used - recent.map(|(units, blocks)| (units * blocks.len()) as u64).sum::<u64>()
    }

    /// A block of `units` units, with any content.
    #[inline]
    pub fn take(&mut self, pool: Use, units: u32) -> Block {
        let recent = self.pools[pool as usize].recent.get_mut(units as usize);
        recent.and_then(Vec::pop).unwrap_or_else(|| self.find(pool, units))
    }

    fn find(&mut self, pool: Use, units: u32) -> Block {
        if units > PAGE {
            let owner = Owner { pool, used: units, is_drained: false };
            let chunk = self.add_chunk(owner, units);
            return Block(chunk as u32 * CHUNK);
        }
        loop {
            let Pool { pages, chunks, .. } = &mut self.pools[pool as usize];
            if let Some(first) = pages.take(units) {
                self.owners[(first / CHUNK) as usize].used += units;
                return Block(first);
            }
            let size = FIRST_CHUNK << (*chunks).min(DOUBLINGS);
            *chunks += 1;
            let chunk = self.add_chunk(Owner { pool, used: 0, is_drained: false }, size);
            self.pools[pool as usize].pages.give(chunk as u32 * CHUNK, size);
        }
    }

    /// Copies a block to a new one.
    pub fn duplicate(&mut self, pool: Use, block: Block, units: u32) -> Block {
        let new = self.take(pool, units);
        let length = units as usize * UNIT;
        let memory = self.memory();
        copy(&memory.words(block)[..length], &memory.words(new)[..length]);
        new
    }

    /// Frees a block that no reader can see.
    #[inline]
    pub fn free(&mut self, block: Block, units: u32) {
        let Owner { pool, is_drained, .. } = self.owners[(block.0 / CHUNK) as usize];
        match self.pools[pool as usize].recent.get_mut(units as usize) {
            Some(recent) if recent.len() < RECENT && !is_drained => recent.push(block),
            _ => self.give(block, units),
        }
    }

    /// Gives the recently freed blocks to any size. Otherwise a few could keep many chunks.
    pub fn release_recent(&mut self) {
        for pool in 0..self.pools.len() {
            for units in 0..=PAGE {
                while let Some(block) = self.pools[pool].recent[units as usize].pop() {
                    self.give(block, units);
                }
            }
        }
        self.publish_removed();
    }

    /// Whether some chunks are drained.
    pub fn is_draining(&self) -> bool {
        self.draining > 0
    }

    /// Whether the chunk of a block is drained.
    #[inline]
    pub fn is_drained(&self, block: Block) -> bool {
        self.owners[(block.0 / CHUNK) as usize].is_drained
    }

    /// Starts to drain the chunks with the smallest share of used units, as many as the others have
    /// room for. From then on, no new block is taken from the drained chunks, and each is removed
    /// once all of its blocks are free. Never drains the chunk of the block `kept`. Must not be
    /// called while chunks are drained.
    pub fn drain(&mut self, kept: Option<Block>) {
        debug_assert!(!self.is_draining());
        // Blocks that are kept for the next use may be in the chunks to drain.
        self.release_recent();
        let kept = kept.map(|block| (block.0 / CHUNK) as usize);
        for pool in [Use::Inner, Use::Leaves] {
            self.drain_pool(pool, kept);
        }
    }

    fn drain_pool(&mut self, pool: Use, kept: Option<usize>) {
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
        for (_, chunk) in sparse.into_iter().take(MOST_DRAINED) {
            let size = self.size(chunk);
            let used = self.owners[chunk].used;
            room -= u64::from(size - used);
            moved += u64::from(used);
            // Uses only three quarters of the room, because some gaps are too small for a block.
            if moved > room / 4 * 3 {
                break;
            }
            self.owners[chunk].is_drained = true;
            self.draining += 1;
            let pool = &mut self.pools[pool as usize];
            pool.pages.withdraw(chunk as u32 * CHUNK, size);
            pool.spare = pool.spare.filter(|spare| *spare != chunk);
        }
    }

    fn give(&mut self, block: Block, units: u32) {
        let chunk = (block.0 / CHUNK) as usize;
        self.owners[chunk].used -= units;
        if units > PAGE {
            return self.remove_chunk(chunk);
        }
        let Owner { pool, used, is_drained } = self.owners[chunk];
        let pool = &mut self.pools[pool as usize];
        if is_drained {
            if used == 0 {
                pool.chunks -= 1;
                self.draining -= 1;
                self.remove_chunk(chunk);
            }
            return;
        }
        pool.pages.give(block.0, units);
        if used > 0 {
            return;
        }
        match pool.spare {
            Some(spare) if spare != chunk && self.owners[spare].used == 0 => {
                let size = self.chunks[chunk].len() / UNIT;
                pool.pages.withdraw(chunk as u32 * CHUNK, size as u32);
                pool.chunks -= 1;
                self.remove_chunk(chunk);
            }
            _ => pool.spare = Some(chunk),
        }
    }

    fn add_chunk(&mut self, owner: Owner, units: u32) -> usize {
        let words = units as usize * UNIT;
        let chunk: Chunk = (0..words).map(|_| AtomicU64::new(0)).collect();
        let unused = self.chunks.iter().position(|chunk| chunk.is_empty());
        let number = unused.unwrap_or(self.chunks.len());
        // Changes are refused long before, see `room`.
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

    /// Takes removed chunks out of the directory. Their memory is free when their last readers have
    /// left. Done for many chunks at once, because it copies the directory.
    #[inline]
    pub fn publish_removed(&mut self) {
        if self.has_removed {
            self.publish();
        }
    }

    fn publish(&mut self) {
        self.has_removed = false;
        self.directory.replace(Some(self.chunks.clone()), &pin());
    }
}
