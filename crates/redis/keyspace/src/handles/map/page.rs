//! Pagination for `HSCAN`, `SSCAN` and `ZSCAN`. A page is a run of elements ordered by the hashes
//! of their names.
//!
//! Elements with the same scan position always share a page, because a cursor cannot distinguish
//! them.

use xxhash_rust::xxh3::xxh3_64;

/// Returns an element's position in a scan. A large collection orders its elements by the hash of
/// their names, and the position is the upper 32 bits of that hash.
pub fn scan_position(name: &[u8]) -> u64 {
    xxh3_64(name) >> 32
}

/// Whether a scan command returns a collection in one reply or in pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanPaging {
    /// The whole collection is returned at once, because Redis would use a compact encoding for it.
    Whole,
    Pages,
}

/// A request for `count` elements, starting at the scan position `cursor`.
#[derive(Clone, Copy, Debug)]
pub struct PageRequest {
    pub cursor: u64,
    /// Number of elements requested, which is at least 1.
    pub count: usize,
}

impl PageRequest {
    /// Returns the key suffix at which the page starts in a large collection, or `None` if the
    /// cursor is past the end.
    pub(in crate::handles) fn start_key_suffix(self) -> Option<[u8; 4]> {
        u32::try_from(self.cursor).ok().map(u32::to_be_bytes)
    }

    /// Returns the scan position of the first element after this page, or `None` if this is the
    /// last page. The position is never 0.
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
