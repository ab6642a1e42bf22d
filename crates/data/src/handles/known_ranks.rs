//! Remembers the ranks of a collection among all elements. The commands of a pipeline mostly read
//! the same version of the store, so only the first `SPOP` searches for both ends of the set.

use std::ops::Range;

use aryavarth::OrderedView;

/// The ranks of the elements in some ranges of keys, in one version of the store.
#[derive(Debug, Default)]
pub(crate) struct KnownRanks {
    version: u64,
    /// The second key of each range is excluded.
    ranges: Vec<(Vec<u8>, Vec<u8>)>,
    ranks: Vec<Range<u64>>,
}

/// The rank of one key, in one version of the store. Each `ZRANK` needs that of the start of its set.
#[derive(Debug, Default)]
pub(crate) struct KnownRank {
    /// The version and the rank.
    found: Option<(u64, u64)>,
    key: Vec<u8>,
}

impl KnownRank {
    /// The rank of `key`. Searches for it only if the last call had another key or another version.
    pub fn find(&mut self, view: &OrderedView<'_>, key: &[u8]) -> aryavarth::Result<u64> {
        match self.found {
            Some((version, rank)) if version == view.version() && self.key == key => Ok(rank),
            _ => {
                let rank = view.rank(key)?;
                self.found = Some((view.version(), rank));
                key.clone_into(&mut self.key);
                Ok(rank)
            }
        }
    }
}

impl KnownRanks {
    /// The ranks of the elements in each of `ranges`. Searches for them only if the last call had
    /// other ranges or another version.
    pub fn find(
        &mut self,
        view: &OrderedView<'_>,
        ranges: &[(Vec<u8>, Vec<u8>)],
    ) -> aryavarth::Result<&[Range<u64>]> {
        if self.version != view.version() || self.ranges != ranges {
            let mut ranks = Vec::with_capacity(ranges.len());
            for (from, to) in ranges {
                ranks.push(view.rank(from)?..view.rank(to)?);
            }
            *self = KnownRanks { version: view.version(), ranges: ranges.to_vec(), ranks };
        }
        Ok(&self.ranks)
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::{Keyspace, KvStore};

    use super::*;

    #[test]
    fn ranks_are_those_of_the_current_version_and_ranges() {
        let store = KvStore::in_memory().unwrap();
        let elements = store.keyspace("elements", Keyspace::ordered()).unwrap();
        ["b", "c", "f"].iter().for_each(|key| elements.set(key, "").unwrap());
        let mut known = KnownRanks::default();
        let mut ranks = |from: &[u8], to: &[u8]| {
            let ranges = [(from.to_vec(), to.to_vec())];
            elements.in_order(|view| Ok(known.find(view, &ranges)?[0].clone())).unwrap()
        };
        assert_eq!(ranks(b"b", b"e"), 0..2);
        assert_eq!(ranks(b"b", b"e"), 0..2);
        assert_eq!(ranks(b"c", b"z"), 1..3);
        elements.set("a", "").unwrap();
        assert_eq!(ranks(b"c", b"z"), 2..4);
    }
}
