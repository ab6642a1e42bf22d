//! A list of words or tags, stored compactly in a single buffer.

use crate::budget::SearchBudget;
use crate::error::{Result, invalid_request};

/// Maximum length of a word or tag in bytes, which bounds the cost of matching a pattern against
/// it.
const LONGEST_TERM: usize = 1 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TermList {
    bytes: Vec<u8>,
    /// The end offset of each term in `bytes`. A `u32` suffices because the values of a key are far
    /// smaller than 4 GiB.
    ends: Vec<u32>,
}

impl TermList {
    pub fn from_terms(
        terms: impl Iterator<Item = Vec<u8>>,
        memory: &dyn SearchBudget,
    ) -> Result<TermList> {
        let mut list = TermList::default();
        for term in terms {
            if term.len() > LONGEST_TERM {
                return Err(invalid_request(format!("a value has more than {LONGEST_TERM} bytes")));
            }
            memory.reserve(term.len())?;
            list.bytes.extend_from_slice(&term);
            list.ends.push(list.bytes.len() as u32);
        }
        Ok(list)
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = [&0].into_iter().chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[*start as usize..*end as usize])
    }
}
