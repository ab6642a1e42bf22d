//! The pages of `HSCAN`, `SSCAN` and `ZSCAN`: runs of elements in the order of the hashes of their names.
//!
//! Elements with the same position are on the same page, because a cursor cannot distinguish them.

use xxhash_rust::xxh3::xxh3_64;

/// The place of an element in a scan: the upper half of the hash by which a large collection is ordered.
pub fn scan_position(name: &[u8]) -> u64 {
    xxh3_64(name) >> 32
}

/// How much of a collection one call returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// All of it, as Redis would store it in one piece.
    Whole,
    Pages,
}

/// The first `count` elements from the position `cursor` on.
#[derive(Clone, Copy, Debug)]
pub struct PageRequest {
    pub cursor: u64,
    /// At least 1.
    pub count: usize,
}

impl PageRequest {
    /// Where the page begins among the elements of a large collection. `None` if that is past the end.
    pub(super) fn first_suffix(self) -> Option<[u8; 4]> {
        u32::try_from(self.cursor).ok().map(u32::to_be_bytes)
    }

    /// The position of the first element after the page, which is never 0. `None` on the last page.
    pub fn next_cursor(self, names: impl Iterator<Item = impl AsRef<[u8]>>) -> Option<u64> {
        let positions = names.map(|name| scan_position(name.as_ref()));
        let mut positions: Vec<u64> = positions.filter(|it| *it >= self.cursor).collect();
        if positions.len() <= self.count {
            return None;
        }
        let (_, last, later) = positions.select_nth_unstable(self.count - 1);
        later.iter().copied().filter(|position| *position > *last).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_with_the_same_position_share_a_page() {
        let mut names = ["a", "b", "c"];
        names.sort_by_key(|name| scan_position(name.as_bytes()));
        let [first, second, third] = names;
        let next =
            |count, names: &[&str]| PageRequest { cursor: 0, count }.next_cursor(names.iter());
        let of_third = Some(scan_position(third.as_bytes()));
        assert_eq!(next(2, &[third, second, first]), of_third);
        assert_eq!(next(2, &[second, third, second, first]), of_third);
        assert_eq!(next(2, &[first, second, second]), None);
        assert_eq!(next(3, &names), None);
    }
}
