//! Computes relevance scores, which measure how well a document matches the words of a query.

use aryavarth_postings::Column;
use aryavarth_query::highlight::MatchedWord;
use aryavarth_query::request::Scorer;
use roaring::RoaringBitmap;

use super::select::{ExpandedWord, Matches, Scoring};
use super::{ITEMS_PER_WORK_UNIT, Reader};
use crate::columns::DocumentMetadata;
use crate::error::Result;

/// The `k1` parameter of BM25 (Robertson and Zaragoza, "The Probabilistic Relevance Framework",
/// 2009), rounded to 32 bits as in Redis.
const K1: f64 = 1.2_f32 as f64;
const B: f64 = 0.75;

/// Scores the documents of one search.
pub(super) struct DocumentScorer<'r> {
    reader: Reader<'r>,
    scorer: Scorer,
    /// Number of documents in the index.
    count: f64,
    average_length: f64,
}

impl<'r> DocumentScorer<'r> {
    pub fn new(reader: Reader<'r>, scorer: Scorer) -> DocumentScorer<'r> {
        let count = reader.index.document_count() as f64;
        DocumentScorer {
            reader,
            scorer,
            count,
            average_length: ratio(reader.index.summary().length, count),
        }
    }

    /// Returns the scores for a batch of matching documents. `entries` is the metadata column of
    /// their layer.
    pub fn score_batch(
        &self,
        matches: &Matches<'_>,
        documents: &[u32],
        entries: Column<'_>,
    ) -> Result<Vec<f64>> {
        let mut scores = self.sums(matches, documents, entries)?;
        for (sum, document) in scores.iter_mut().zip(documents) {
            let entry = DocumentMetadata::decode(entries.get(*document));
            let own = f64::from(entry.score);
            *sum = match self.scorer {
                Scorer::Bm25 | Scorer::OldBm25 => own * *sum,
                Scorer::Bm25Tanh => (own * *sum / 4.0).tanh(),
                Scorer::TfIdf => ratio(own * *sum, entry.top_frequency.into()),
                Scorer::TfIdfByLength => ratio(own * *sum, entry.length.into()),
                Scorer::DisMax => *sum,
                Scorer::DocumentScore => own,
                Scorer::Hamming => 0.0,
            };
        }
        Ok(scores)
    }

    /// Collects the words of the query that contribute to the score of `document`. This excludes
    /// negated words, and the words of alternatives that the document does not match.
    pub fn collect_matched_words<'q>(
        &self,
        matches: &Matches<'q>,
        document: u32,
        found: &mut Vec<MatchedWord<'q>>,
    ) -> Result<()> {
        self.reader.host.spend(1)?;
        if !matches.documents.contains(document) {
            return Ok(());
        }
        match &matches.scoring {
            Scoring::Nothing | Scoring::Constant => {}
            Scoring::Words(words) => {
                let rarity = self.rarity(words.documents as f64);
                found.push(MatchedWord { pattern: words.pattern, rarity });
            }
            Scoring::And(parts) | Scoring::Or(parts) => {
                for part in parts {
                    self.collect_matched_words(part, document, found)?;
                }
            }
            Scoring::Optional(part) | Scoring::Weighted(_, part) => {
                self.collect_matched_words(part, document, found)?
            }
        }
        Ok(())
    }

    fn sums(
        &self,
        matches: &Matches<'_>,
        documents: &[u32],
        entries: Column<'_>,
    ) -> Result<Vec<f64>> {
        self.reader.host.spend(1 + documents.len() / ITEMS_PER_WORK_UNIT)?;
        let (parts, weight) = match &matches.scoring {
            Scoring::Nothing => return Ok(vec![0.0; documents.len()]),
            // Give every document the same score regardless of its length, so that a query with
            // only filters returns documents in the order in which they were written.
            Scoring::Constant => return Ok(vec![1.0; documents.len()]),
            Scoring::Words(words) => return self.word_scores(words, documents, entries),
            Scoring::And(parts) | Scoring::Or(parts) => (&parts[..], 1.0),
            Scoring::Optional(part) => (std::slice::from_ref(&**part), 1.0),
            Scoring::Weighted(weight, part) => (std::slice::from_ref(&**part), *weight),
        };
        let is_union = matches!(matches.scoring, Scoring::Or(_) | Scoring::Optional(_));
        let mut sums = vec![0.0; documents.len()];
        for part in parts {
            if !is_union {
                let of_part = self.sums(part, documents, entries)?;
                sums.iter_mut().zip(of_part).for_each(|(sum, score)| *sum += weight * score);
                continue;
            }
            self.reader.host.spend(documents.len() / ITEMS_PER_WORK_UNIT)?;
            let positions = positions_of(&part.documents, documents);
            let matching = Vec::from_iter(positions.iter().map(|position| documents[*position]));
            for (position, score) in positions.into_iter().zip(self.sums(part, &matching, entries)?)
            {
                let sum = &mut sums[position];
                *sum = if self.scorer == Scorer::DisMax { score.max(*sum) } else { *sum + score };
            }
        }
        Ok(sums)
    }

    fn word_scores(
        &self,
        words: &ExpandedWord<'_>,
        documents: &[u32],
        entries: Column<'_>,
    ) -> Result<Vec<f64>> {
        let mut scores = vec![0.0; documents.len()];

        for (postings, weight) in self.reader.candidate_terms(words, documents)? {
            self.reader
                .host
                .spend(1 + postings.document_count().min(documents.len()) / ITEMS_PER_WORK_UNIT)?;
            postings.for_each_frequency(documents, |place, count| {
                scores[place] += f64::from(count) * weight
            })?;
        }
        let rarity = self.inverse_document_frequency(words.documents as f64);
        for (score, document) in scores.iter_mut().zip(documents) {
            *score =
                rarity * self.saturated(*score, &DocumentMetadata::decode(entries.get(*document)));
        }
        Ok(scores)
    }

    /// Returns the inverse document frequency of a word that occurs in the given number of
    /// documents.
    fn inverse_document_frequency(&self, documents: f64) -> f64 {
        match self.scorer {
            Scorer::Bm25 | Scorer::Bm25Tanh => {
                ((self.count - documents + 0.5) / (documents + 0.5)).ln_1p()
            }
            Scorer::DisMax => 1.0,
            _ => self.rarity(documents),
        }
    }

    /// Returns the inverse document frequency as the `TFIDF` scorer defines it.
    fn rarity(&self, documents: f64) -> f64 {
        (1.0 + self.count / documents).log2().floor()
    }

    /// Returns the term frequency component of the score, which BM25 saturates and normalizes.
    #[inline]
    fn saturated(&self, frequency: f64, entry: &DocumentMetadata) -> f64 {
        match self.scorer {
            Scorer::Bm25 | Scorer::Bm25Tanh => {
                let length = ratio(entry.length.into(), self.average_length);
                frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * length))
            }
            Scorer::OldBm25 => frequency / (frequency + K1 * (0.5 + 0.5 * self.average_length)),
            _ => frequency,
        }
    }
}

/// Returns the positions in the sorted `batch` of the documents that are in `matching`. A sparse
/// bitmap drives the search, so that a union of many rare words does not scan the batch for each.
fn positions_of(matching: &RoaringBitmap, batch: &[u32]) -> Vec<usize> {
    let (Some(&first), Some(&last)) = (batch.first(), batch.last()) else { return Vec::new() };
    let comparisons = matching.range_cardinality(first..=last) * u64::from(batch.len().ilog2());
    if comparisons < batch.len() as u64 {
        matching.range(first..=last).filter_map(|it| batch.binary_search(&it).ok()).collect()
    } else {
        (0..batch.len()).filter(|position| matching.contains(batch[*position])).collect()
    }
}

fn ratio(dividend: f64, divisor: f64) -> f64 {
    if divisor > 0.0 { dividend / divisor } else { 0.0 }
}
