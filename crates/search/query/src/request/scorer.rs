//! The relevance scoring functions that the `SCORER` option can select.

use crate::error::{Result, SearchError, invalid_request, sanitize_for_error};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scorer {
    Bm25,
    Bm25Tanh,
    /// Redis's legacy `BM25` scorer, which ignores the length of the document.
    OldBm25,
    TfIdf,
    TfIdfByLength,
    /// Sums the term frequencies, but takes the maximum over the branches of a union.
    DisMax,
    DocumentScore,
    /// Scores by the Hamming distance between payloads. Query payloads are not supported, so every
    /// score is 0.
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
            _ => {
                return Err(invalid_request(format!(
                    "No such scorer {}",
                    sanitize_for_error(name)
                )));
            }
        })
    }
}
