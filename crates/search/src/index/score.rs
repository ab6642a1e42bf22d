//! How well a document matches the words of a query.

use super::documents::Entry;
use super::select::{Matches, Reader, Scoring, Words};
use crate::error::{Result, SearchError, invalid, quoted};

/// The constants of BM25 (Robertson and Zaragoza, "The Probabilistic Relevance Framework", 2009). Redis has
/// the first in 32 bits.
const K1: f64 = 1.2_f32 as f64;
const B: f64 = 0.75;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scorer {
    Bm25,
    Bm25Tanh,
    /// `BM25` of Redis, which ignores the length of the document.
    OldBm25,
    TfIdf,
    TfIdfByLength,
    /// The sum of the frequencies; of a union, the highest.
    DisMax,
    DocumentScore,
    /// It compares payloads, and a query here has none. So each score is 0.
    Hamming,
}

impl Scorer {
    pub fn parse(name: &[u8]) -> Result<Scorer> {
        Ok(match &*name.to_ascii_uppercase() {
            b"BM25STD" => Scorer::Bm25,
            b"BM25STD.TANH" => Scorer::Bm25Tanh,
            b"BM25" => Scorer::OldBm25,
            b"TFIDF" => Scorer::TfIdf,
            b"TFIDF.DOCNORM" => Scorer::TfIdfByLength,
            b"DISMAX" => Scorer::DisMax,
            b"DOCSCORE" => Scorer::DocumentScore,
            b"HAMMING" => Scorer::Hamming,
            b"BM25STD.NORM" => return Err(SearchError::unsupported(name)),
            _ => return Err(invalid(format!("No such scorer {}", quoted(name)))),
        })
    }
}

/// Scores the documents of one search.
pub(super) struct Scores<'r> {
    reader: Reader<'r>,
    scorer: Scorer,
    /// Number of documents in the index.
    count: f64,
    average_length: f64,
}

impl<'r> Scores<'r> {
    pub fn new(reader: Reader<'r>, scorer: Scorer) -> Scores<'r> {
        let count = reader.index.indexed.len() as f64;
        Scores { reader, scorer, count, average_length: ratio(reader.index.total_length, count) }
    }

    pub fn of(&self, matches: &Matches, document: u32) -> Result<f64> {
        let entry = self.reader.index.documents.get(document);
        let (sum, own) = (self.sum(matches, document, entry)?, f64::from(entry.score));
        Ok(match self.scorer {
            Scorer::Bm25 | Scorer::OldBm25 => own * sum,
            Scorer::Bm25Tanh => (own * sum / 4.0).tanh(),
            Scorer::TfIdf => ratio(own * sum, entry.top_frequency.into()),
            Scorer::TfIdfByLength => ratio(own * sum, entry.length.into()),
            Scorer::DisMax => sum,
            Scorer::DocumentScore => own,
            Scorer::Hamming => 0.0,
        })
    }

    fn sum(&self, matches: &Matches, document: u32, entry: &Entry) -> Result<f64> {
        self.reader.host.spend(1)?;
        if !matches.documents.contains(document) {
            return Ok(0.0);
        }
        let of_part = |part| self.sum(part, document, entry);
        match &matches.scoring {
            Scoring::Nothing => Ok(0.0),
            // Not by the length of the document, so that filters keep the order of the writes.
            Scoring::Constant => Ok(1.0),
            Scoring::Words(words) => {
                let frequency = self.frequency(words, document)?;
                Ok(self.rarity(words.documents as f64) * self.saturated(frequency, entry))
            }
            Scoring::Or(parts) if self.scorer == Scorer::DisMax => {
                parts.iter().try_fold(0.0, |best, part| Ok(of_part(part)?.max(best)))
            }
            Scoring::And(parts) | Scoring::Or(parts) => parts.iter().map(of_part).sum(),
            Scoring::Optional(part) => of_part(part),
            Scoring::Weighted(weight, part) => Ok(weight * of_part(part)?),
        }
    }

    fn frequency(&self, words: &Words, document: u32) -> Result<f64> {
        let mut frequency = 0.0;
        for (field, wanted) in &words.terms {
            let Some(terms) = self.reader.index.columns[*field].terms() else { continue };
            let text = terms.of_document.get(document);
            self.reader.host.spend(1 + text.len() / 64)?;
            // One pass for each of a few terms is faster, as it uses SIMD.
            let count = match wanted.len() {
                ..=8 => {
                    wanted.iter().map(|it| text.iter().filter(|term| *term == it).count()).sum()
                }
                _ => text.iter().filter(|term| wanted.binary_search(term).is_ok()).count(),
            };
            frequency += count as f64 * self.reader.index.schema.fields[*field].weight();
        }
        Ok(frequency)
    }

    /// The inverse document frequency of a word that so many documents have.
    fn rarity(&self, documents: f64) -> f64 {
        match self.scorer {
            Scorer::Bm25 | Scorer::Bm25Tanh => {
                ((self.count - documents + 0.5) / (documents + 0.5)).ln_1p()
            }
            Scorer::DisMax => 1.0,
            _ => (1.0 + self.count / documents).log2().floor(),
        }
    }

    /// What a frequency counts for.
    fn saturated(&self, frequency: f64, entry: &Entry) -> f64 {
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

fn ratio(dividend: f64, divisor: f64) -> f64 {
    if divisor > 0.0 { dividend / divisor } else { 0.0 }
}
