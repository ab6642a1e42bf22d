//! The formulas of `SCORER`.

use crate::error::{Result, SearchError, invalid, quoted};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scorer {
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
