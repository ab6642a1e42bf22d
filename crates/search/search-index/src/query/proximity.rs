//! Evaluates phrases and `SLOP` by checking whether the query's words occur close enough together
//! in a document.

use aryavarth_postings::Positions;
use aryavarth_query::query::ProximityConstraint;
use roaring::RoaringBitmap;

use super::select::{ExpandedWord, Matches, Scoring};
use super::{ITEMS_PER_WORK_UNIT, Reader};
use crate::columns::{DocumentMetadata, METADATA_COLUMN};
use crate::error::Result;

/// Approximate number of words in the documents that are checked in one batch, which bounds the
/// memory used for positions.
const WORDS_PER_BATCH: usize = 1 << 20;

impl Reader<'_> {
    /// Returns the subset of `documents` in which the words of `parts` satisfy the proximity
    /// constraint.
    pub(super) fn filter_by_proximity(
        self,
        documents: RoaringBitmap,
        parts: &[Matches<'_>],
        proximity: ProximityConstraint,
    ) -> Result<RoaringBitmap> {
        let sequence = Vec::from_iter(parts.iter().flat_map(sequence_of));
        if sequence.len() < 2 {
            return Ok(documents);
        }
        let mut close = RoaringBitmap::new();
        for (layer, batch) in self.index.layers().batch_by_layer(&documents) {
            let entries = layer.column(METADATA_COLUMN)?;
            let mut words = 0;
            let has_room = |document: &u32, _: &u32| {
                words += DocumentMetadata::decode(entries.get(*document)).records as usize
                    * sequence.len();
                let has_room = words < WORDS_PER_BATCH;
                words *= usize::from(has_room);
                has_room
            };
            for documents in batch.chunk_by(has_room) {
                let found = sequence.iter().map(|part| self.positions(part, documents));
                let found = found.collect::<Result<Vec<_>>>()?;
                let mut lists = Vec::new();
                // Compute a bitmask of the positions, modulo 64, at which the phrase could start.
                // This quickly rules out most documents.
                let mut starts = vec![u64::MAX; documents.len()];
                for (distance, part) in
                    (0..).zip(&found).filter(|_| proximity == ProximityConstraint::PHRASE)
                {
                    starts
                        .iter_mut()
                        .zip(part.position_bitmasks())
                        .for_each(|(it, own)| *it &= own.rotate_right(distance));
                }
                for (place, document) in documents.iter().enumerate().filter(|it| starts[it.0] != 0)
                {
                    lists.clear();
                    lists.extend(found.iter().map(|it| it.document_positions(place)));
                    if proximity.is_satisfied_by(&lists, self.host)? {
                        close.insert(*document);
                    }
                }
            }
        }
        Ok(close)
    }

    /// Reads the positions at which any of the words in `part` occur in `documents`. Each document
    /// must contain at least one of these words.
    fn positions(self, part: &[&ExpandedWord<'_>], documents: &[u32]) -> Result<Positions> {
        let mut found = Positions::default();
        for words in part {
            for (postings, _) in self.candidate_terms(words, documents)? {
                let before = found.count();
                postings.collect_positions(documents, &mut found)?;
                self.host.spend(1 + (found.count() - before) / ITEMS_PER_WORK_UNIT)?;
            }
        }
        found.merge_by_document();
        Ok(found)
    }
}

/// Flattens a subquery into a sequence with one element for each operand of a phrase or other
/// intersection. Each element lists the [alternative words](words_of) that satisfy its operand.
fn sequence_of<'m, 'r>(part: &'m Matches<'r>) -> Vec<Vec<&'m ExpandedWord<'r>>> {
    match &part.scoring {
        Scoring::And(parts) => parts.iter().flat_map(sequence_of).collect(),
        Scoring::Weighted(_, inner) => sequence_of(inner),
        _ => words_of(part).into_iter().collect(),
    }
}

/// Returns the alternative words that satisfy a subquery, or `None` unless it is a word or a union
/// of words.
fn words_of<'m, 'r>(part: &'m Matches<'r>) -> Option<Vec<&'m ExpandedWord<'r>>> {
    match &part.scoring {
        Scoring::Words(words) => Some(vec![words]),
        Scoring::Or(parts) => {
            parts.iter().map(words_of).collect::<Option<Vec<_>>>().map(|it| it.concat())
        }
        Scoring::Weighted(_, inner) => words_of(inner),
        _ => None,
    }
}
