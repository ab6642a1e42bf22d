//! Indexes Pub/Sub patterns by their literal prefix, so that a channel is only compared with the
//! patterns that could match it.
//!
//! ```text
//!  prefix     patterns
//!  "user:" ─▶ user:*  user:?:news      The indexed prefixes have the lengths 0 and 5, so
//!  ""      ─▶ *:news                   PUBLISH user:7 looks up only "" and "user:".
//! ```

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use aryavarth_types::glob::{self, LiteralPrefix};

/// Maximum length in bytes of the literal prefix under which a pattern is indexed. This bounds the
/// number of lookups needed to find the patterns that may match a channel.
const LONGEST: usize = 31;

/// Pub/Sub patterns, indexed by their literal prefix.
#[derive(Debug, Default)]
pub(super) struct PatternPrefixIndex {
    patterns: HashMap<Box<[u8]>, BTreeSet<Arc<[u8]>>>,
    /// Number of distinct prefixes of each length.
    lengths: [usize; LONGEST + 1],
}

impl PatternPrefixIndex {
    pub(super) fn add(&mut self, pattern: &Arc<[u8]>) {
        let start = start(pattern);
        if let Some(patterns) = self.patterns.get_mut(start) {
            patterns.insert(Arc::clone(pattern));
            return;
        }
        self.lengths[start.len()] += 1;
        self.patterns.insert(start.into(), BTreeSet::from([Arc::clone(pattern)]));
    }

    pub(super) fn remove(&mut self, pattern: &[u8]) {
        let start = start(pattern);
        let Some(patterns) = self.patterns.get_mut(start) else { return };
        patterns.remove(pattern);
        if patterns.is_empty() {
            self.patterns.remove(start);
            self.lengths[start.len()] -= 1;
        }
    }

    /// Returns the patterns that could match `channel`, which are those whose literal prefix is a
    /// prefix of `channel`. Pass a previously returned pattern as `after` to resume from that
    /// point.
    pub(super) fn candidates<'p>(
        &'p self,
        channel: &'p [u8],
        after: Option<&'p [u8]>,
    ) -> impl Iterator<Item = &'p Arc<[u8]>> {
        let first = after.map_or(0, |pattern| start(pattern).len());
        let lengths = self.lengths.iter().enumerate().take(channel.len() + 1).skip(first);
        let lengths = lengths.filter(|(_, count)| **count > 0).map(|(length, _)| length);
        let of_length = move |length: usize| {
            let from = after.filter(|_| length == first).map_or(Bound::Unbounded, Bound::Excluded);
            Some(self.patterns.get(&channel[..length])?.range::<[u8], _>((from, Bound::Unbounded)))
        };
        lengths.filter_map(of_length).flatten()
    }
}

fn start(pattern: &[u8]) -> &[u8] {
    let start = match glob::literal_prefix(pattern) {
        LiteralPrefix::Every => &[],
        LiteralPrefix::Exact(start) | LiteralPrefix::Opens(start) => start,
    };
    &start[..start.len().min(LONGEST)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_patterns_that_begin_like_the_channel_are_compared() {
        let mut prefixes = PatternPrefixIndex::default();
        let long = "x".repeat(LONGEST + 5) + "*";
        let all = ["*", "*s", "n*", "news", "new[st]", "old*", &long, "a\\*", "?"];
        let patterns: Vec<Arc<[u8]>> =
            all.iter().map(|pattern| pattern.as_bytes().into()).collect();
        patterns.iter().for_each(|pattern| prefixes.add(pattern));
        let found = |prefixes: &PatternPrefixIndex, channel: &str| {
            let found = prefixes.candidates(channel.as_bytes(), None);
            found.map(|name| String::from_utf8(name.to_vec()).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(found(&prefixes, "news"), ["*", "*s", "?", "n*", "new[st]", "news"]);
        assert_eq!(found(&prefixes, ""), ["*", "*s", "?"]);
        assert_eq!(found(&prefixes, &"x".repeat(LONGEST + 9)).len(), 4);
        let later = |after: &str| prefixes.candidates(b"news", Some(after.as_bytes())).count();
        assert_eq!(["*", "?", "n*", "news"].map(later), [5, 3, 2, 0]);
        patterns.iter().for_each(|pattern| prefixes.remove(pattern));
        assert!(prefixes.patterns.is_empty() && prefixes.lengths == [0; LONGEST + 1]);
    }
}
