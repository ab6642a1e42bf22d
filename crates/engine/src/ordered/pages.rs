//! A first-fit bitmap allocator for variable-sized nodes.
//!
//! Each page is divided into fixed-size allocation units, and has a bitmap of those that are free.
//! A binary tree over the pages records the longest free run in each subtree, so a page with enough
//! space can be found without scanning.
//!
//! ```text
//!  page      128 units, one bit each: 1 is free
//!            00000001111100000000000011…        longest free run: 5
//!  longest   the maximum of each pair, up to the root:
//!                    9
//!                5       9
//!              5   0   9   2    ◀── one value per page
//! ```
//!
//! An allocation takes the first run that is long enough. Live blocks therefore cluster at low
//! addresses, and the remaining memory can be returned to the operating system.

/// Number of allocation units in a page. A node larger than this gets a dedicated chunk.
pub const PAGE_UNITS: u32 = u128::BITS;

/// Tracks which allocation units of an arena are free.
#[derive(Default)]
pub struct PageAllocator {
    free: Vec<u128>,
    /// An implicit binary tree that stores the longest free run in each subtree of pages. The
    /// children of node `i` are `2 * i` and `2 * i + 1`.
    longest: Vec<u8>,
}

impl PageAllocator {
    /// Allocates `units` contiguous units and returns the index of the first, or `None` if no page
    /// has a long enough free run.
    pub fn allocate(&mut self, units: u32) -> Option<u32> {
        let width = self.longest.len() / 2;
        if self.longest.get(1).is_none_or(|longest| u32::from(*longest) < units) {
            return None;
        }
        let mut at = 1;
        while at < width {
            at *= 2;
            at += usize::from(u32::from(self.longest[at]) < units);
        }
        let page = at - width;
        let first = starts(self.free[page], units).trailing_zeros();
        self.set(page, self.free[page] & !(run(units) << first));
        Some(page as u32 * PAGE_UNITS + first)
    }

    /// Marks `unit_count` allocation units as free, starting at `first`. The range may be newly
    /// added memory and may span several pages.
    pub fn mark_free(&mut self, first: u32, unit_count: u32) {
        let end = first + unit_count;
        let mut first = first;
        self.reserve(end.div_ceil(PAGE_UNITS) as usize);
        while first < end {
            let page = (first / PAGE_UNITS) as usize;
            let offset = first % PAGE_UNITS;
            let here = (PAGE_UNITS - offset).min(end - first);
            debug_assert_eq!(self.free[page] & (run(here) << offset), 0, "freed twice");
            self.set(page, self.free[page] | run(here) << offset);
            first += here;
        }
    }

    /// Prevents a range of allocation units from being allocated. This is used for memory that is
    /// about to be released.
    pub fn mark_unavailable(&mut self, first: u32, units: u32) {
        for page in first / PAGE_UNITS..(first + units).div_ceil(PAGE_UNITS) {
            self.set(page as usize, 0);
        }
    }

    fn reserve(&mut self, pages: usize) {
        if pages <= self.free.len() {
            return;
        }
        self.free.resize(pages, 0);
        let width = pages.next_power_of_two();
        if width * 2 > self.longest.len() {
            self.longest = vec![0; width * 2];
            for (page, free) in self.free.iter().enumerate() {
                self.longest[width + page] = longest_run(*free);
            }
            for at in (1..width).rev() {
                self.longest[at] = self.longest[2 * at].max(self.longest[2 * at + 1]);
            }
        }
    }

    fn set(&mut self, page: usize, free: u128) {
        self.free[page] = free;
        let mut at = self.longest.len() / 2 + page;
        let mut longest = longest_run(free);
        while self.longest[at] != longest {
            self.longest[at] = longest;
            if at == 1 {
                break;
            }
            longest = longest.max(self.longest[at ^ 1]);
            at /= 2;
        }
    }
}

/// Returns a mask with the lowest `units` bits set.
fn run(units: u32) -> u128 {
    u128::MAX >> (PAGE_UNITS - units)
}

/// Returns a mask of the positions in `free` where a run of at least `units` set bits starts.
fn starts(mut free: u128, units: u32) -> u128 {
    let mut length = 1;
    while length < units {
        let step = length.min(units - length);
        free &= free >> step;
        length += step;
    }
    free
}

/// Returns the length of the longest run of set bits.
fn longest_run(free: u128) -> u8 {
    // `doubled[i]` marks every position where a run of 2^i set bits starts.
    let mut doubled = [free; 8];
    let mut steps = 0;
    while steps < 7 {
        let next = doubled[steps] & doubled[steps] >> (1 << steps);
        if next == 0 {
            break;
        }
        steps += 1;
        doubled[steps] = next;
    }
    let mut starts = doubled[steps];
    let mut length = u8::from(free != 0) << steps;
    for step in (0..steps).rev() {
        let longer = starts & doubled[step].checked_shr(length.into()).unwrap_or(0);
        if longer != 0 {
            (starts, length) = (longer, length + (1 << step));
        }
    }
    length
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn the_longest_run_is_found_in_any_pattern() {
        let mut numbers = fastrand::Rng::with_seed(1);
        for round in 0..20_000 {
            let random = numbers.u128(..);
            let sparse = random & random.rotate_left(31);
            let free = [random, sparse, !sparse, !(sparse & random.rotate_left(77))][round % 4];
            let longest =
                (1..=PAGE_UNITS).rev().find(|units| starts(free, *units) != 0).unwrap_or(0);
            assert_eq!(u32::from(longest_run(free)), longest, "{free:b}");
        }
        assert_eq!((longest_run(0), longest_run(u128::MAX)), (0, 128));
    }

    #[test]
    fn units_are_neither_allocated_twice_nor_leaked() {
        let mut pages = PageAllocator::default();
        pages.mark_free(0, 5 * PAGE_UNITS + 70);
        let mut taken = Vec::new();
        let mut random = fastrand::Rng::with_seed(7);
        for _ in 0..20_000 {
            if random.bool() {
                let units = random.u32(1..=40);
                taken.extend(pages.allocate(units).map(|first| (first, units)));
            } else if !taken.is_empty() {
                let (first, units) = taken.swap_remove(random.usize(..taken.len()));
                pages.mark_free(first, units);
            }
            let used: u32 = taken.iter().map(|(_, units)| units).sum();
            let free: u32 = pages.free.iter().map(|page| page.count_ones()).sum();
            assert_eq!(used + free, 5 * PAGE_UNITS + 70);
        }
        taken.into_iter().for_each(|(first, units)| pages.mark_free(first, units));
        assert_eq!(pages.free, [u128::MAX, u128::MAX, u128::MAX, u128::MAX, u128::MAX, run(70)]);
        assert_eq!(pages.allocate(PAGE_UNITS), Some(0));
        assert_eq!(pages.allocate(PAGE_UNITS + 1), None);
    }
}
