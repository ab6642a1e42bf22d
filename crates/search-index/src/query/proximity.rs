//! Checks phrases and `SLOP`: whether a document has its words close enough to each other.

use aryavarth_search::query::Proximity;
use roaring::RoaringBitmap;

use super::select::{Matches, Scoring, Words};
use super::{ITEMS_OF_UNIT, Reader};
use crate::columns::{ENTRIES, Entry};
use crate::error::Result;

/// Documents with about so many words are checked together. That bounds the memory for positions.
const WORDS_AT_ONCE: usize = 1 << 20;

/// Where some documents have one part of a phrase.
#[derive(Default)]
struct Occurrences {
    /// Sorted for each document.
    positions: Vec<u32>,
    /// Where those of each document begin and end.
    spans: Vec<[u32; 2]>,
}

impl Reader<'_> {
    /// Those of `documents` that have a word of each part, close enough to the others.
    pub(super) fn keep_close(
        self,
        documents: RoaringBitmap,
        parts: &[Matches<'_>],
        proximity: Proximity,
    ) -> Result<RoaringBitmap> {
        let sequence = Vec::from_iter(parts.iter().flat_map(sequence_of));
        if sequence.len() < 2 {
            return Ok(documents);
        }
        let mut close = RoaringBitmap::new();
        for (layer, batch) in self.index.layers().batches(&documents) {
            let entries = layer.column(ENTRIES)?;
            let mut words = 0;
            let has_room = |document: &u32, _: &u32| {
                words += Entry::decode(entries.get(*document)).records as usize * sequence.len();
                let has_room = words < WORDS_AT_ONCE;
                words *= usize::from(has_room);
                has_room
            };
            for documents in batch.chunk_by(has_room) {
                let found = sequence.iter().map(|part| self.occurrences(part, documents));
                let (found, mut lists) = (found.collect::<Result<Vec<_>>>()?, Vec::new());
                for (place, document) in documents.iter().enumerate() {
                    lists.clear();
                    lists.extend(found.iter().map(|it| it.of(place)));
                    if proximity.is_met(&lists, self.host)? {
                        close.insert(*document);
                    }
                }
            }
        }
        Ok(close)
    }

    fn occurrences(self, part: &[&Words<'_>], documents: &[u32]) -> Result<Occurrences> {
        let mut terms = Vec::new();
        for words in part {
            terms.extend(self.terms_in(words, documents)?);
        }
        let mut found = Occurrences { positions: Vec::new(), spans: vec![[0; 2]; documents.len()] };
        let mut unsorted = Vec::new();
        for (postings, _) in &terms {
            postings.positions(documents, |place, positions| match terms.len() {
                1 => found.add(place, positions),
                _ => unsorted.extend(positions.iter().map(|position| (place as u32, *position))),
            })?;
            self.host.spend(1 + postings.count().min(documents.len()) / ITEMS_OF_UNIT)?;
        }
        // The stable sort merges the sorted runs of the terms.
        unsorted.sort();
        unsorted.into_iter().for_each(|(place, position)| found.add(place as usize, &[position]));
        self.host.spend(1 + (documents.len() + found.positions.len()) / ITEMS_OF_UNIT)?;
        Ok(found)
    }
}

impl Occurrences {
    #[inline]
    fn add(&mut self, place: usize, positions: &[u32]) {
        let [start, end] = &mut self.spans[place];
        if start == end {
            *start = self.positions.len() as u32;
        }
        self.positions.extend_from_slice(positions);
        *end = self.positions.len() as u32;
    }

    #[inline]
    fn of(&self, place: usize) -> &[u32] {
        let [start, end] = self.spans[place];
        &self.positions[start as usize..end as usize]
    }
}

/// The [words](words_of) of a part. For a phrase or another intersection, those of each of its parts.
fn sequence_of<'m, 'r>(part: &'m Matches<'r>) -> Vec<Vec<&'m Words<'r>>> {
    match &part.scoring {
        Scoring::And(parts) => parts.iter().flat_map(sequence_of).collect(),
        Scoring::Weighted(_, inner) => sequence_of(inner),
        _ => words_of(part).into_iter().collect(),
    }
}

/// The words of which a part needs one. `None` unless it is a word, or a union of words.
fn words_of<'m, 'r>(part: &'m Matches<'r>) -> Option<Vec<&'m Words<'r>>> {
    match &part.scoring {
        Scoring::Words(words) => Some(vec![words]),
        Scoring::Or(parts) => {
            parts.iter().map(words_of).collect::<Option<Vec<_>>>().map(|it| it.concat())
        }
        Scoring::Weighted(_, inner) => words_of(inner),
        _ => None,
    }
}
