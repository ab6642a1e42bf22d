//! The word lists that clients maintain in the catalog: synonym groups and spelling dictionaries.
//!
//! Neither affects what an index stores. Synonyms are expanded when a query is parsed, so a change
//! applies to all documents at once and needs no rebuild.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_types::catalog::{
    DictionaryEntry, MAX_WORD_LIST_BYTES, MAX_WORD_LIST_STRINGS, SynonymPair,
};

use crate::error::{Result, check_limit};
use crate::text::lower_case;

/// The memory charged per byte of text. Replication may escape a byte as four, and accepts a
/// payload of half the catalog's budget, so this charge ensures that a replica can load every list.
const CHARGE_PER_BYTE: usize = 8;
/// Estimated memory in bytes for one member of a synonym group, excluding its text.
const SYNONYM_OVERHEAD: usize = 384;
/// Estimated memory in bytes for one term of a dictionary, excluding its text.
const TERM_OVERHEAD: usize = 64;
/// Estimated memory in bytes for an empty dictionary, including its encoding as a library.
const DICTIONARY_OVERHEAD: usize = 1024;

/// Checks the size of a word list that has `count` strings with a total length of `bytes`.
pub fn check_word_list_size(count: usize, bytes: usize) -> Result<()> {
    check_limit(count, MAX_WORD_LIST_STRINGS, "strings in a dictionary or list of synonyms")?;
    check_limit(bytes, MAX_WORD_LIST_BYTES, "bytes in a dictionary or list of synonyms")
}

/// The synonym groups of one index. Terms are lowercase, whereas group ids are case-sensitive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Synonyms {
    /// The groups of each term, in the order in which it joined them.
    groups_by_term: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// All pairs of group id and term.
    members: BTreeSet<(Vec<u8>, Vec<u8>)>,
    /// The total length of the strings in `members`.
    bytes: usize,
}

impl Synonyms {
    /// Adds a term to a group, unless it is already a member.
    ///
    /// # Errors
    /// Fails if the synonyms would exceed their size limit.
    pub fn insert(&mut self, term: &[u8], group: &[u8]) -> Result<()> {
        let term = lower_case(term.to_vec());
        let member = (group.to_vec(), term.clone());
        if !self.members.contains(&member) {
            let bytes = self.bytes + term.len() + group.len();
            check_word_list_size(2 * (self.members.len() + 1), bytes)?;
            self.bytes = bytes;
            self.members.insert(member);
            self.groups_by_term.entry(term).or_default().push(group.to_vec());
        }
        Ok(())
    }

    pub fn groups_by_term(&self) -> &BTreeMap<Vec<u8>, Vec<Vec<u8>>> {
        &self.groups_by_term
    }

    /// Iterates over the terms of a group in sorted order.
    pub(crate) fn terms_of<'s>(&'s self, group: &'s [u8]) -> impl Iterator<Item = &'s Vec<u8>> {
        let first: (Vec<u8>, Vec<u8>) = (group.to_vec(), Vec::new());
        self.members.range(first..).take_while(move |it| it.0 == group).map(|it| &it.1)
    }

    pub fn to_pairs(&self) -> Vec<SynonymPair> {
        let mut pairs = Vec::new();
        for (term, groups) in &self.groups_by_term {
            pairs.extend(groups.iter().map(|group| [term.clone(), group.clone()]));
        }
        pairs
    }

    /// Returns the members of the given groups only.
    pub fn pairs_of(&self, groups: &BTreeSet<Vec<u8>>) -> Vec<SynonymPair> {
        let mut pairs = Vec::new();
        for group in groups {
            pairs.extend(self.terms_of(group).map(|term| [term.clone(), group.clone()]));
        }
        pairs
    }

    /// Returns the bytes that count against the catalog's budget.
    pub(crate) fn memory_usage(&self) -> usize {
        self.bytes * CHARGE_PER_BYTE + self.members.len() * SYNONYM_OVERHEAD
    }
}

/// A spelling dictionary whose size has been validated.
#[derive(Debug, PartialEq, Eq)]
pub struct Dictionary {
    entry: DictionaryEntry,
    /// The total length of the name and the terms.
    bytes: usize,
}

impl Dictionary {
    /// Creates a dictionary from a catalog entry.
    ///
    /// # Errors
    /// Fails if the entry exceeds the size limit.
    pub fn new(entry: DictionaryEntry) -> Result<Dictionary> {
        let bytes = entry.name.len() + entry.terms.iter().map(Vec::len).sum::<usize>();
        check_word_list_size(entry.terms.len(), bytes)?;
        Ok(Dictionary { entry, bytes })
    }

    pub fn entry(&self) -> &DictionaryEntry {
        &self.entry
    }

    /// Returns the bytes that count against the catalog's budget.
    pub fn memory_usage(&self) -> usize {
        DICTIONARY_OVERHEAD + self.bytes * CHARGE_PER_BYTE + self.entry.terms.len() * TERM_OVERHEAD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_id_counts_once_for_each_distinct_member() {
        let group = vec![b'g'; MAX_WORD_LIST_BYTES / 2];
        let mut synonyms = Synonyms::default();
        synonyms.insert(b"one", &group).unwrap();
        synonyms.insert(b"ONE", &group).unwrap();
        synonyms.insert(b"two", &group).unwrap_err();
        assert_eq!(synonyms.to_pairs().len(), 1);
    }
}
