//! Finds the keys that must be reindexed because they, or some of their fields, have expired.

use super::Index;
use crate::error::Result;
use crate::terms::{TermNamespace, decode_integer_term};

impl Index {
    pub fn may_have_expired_keys(&self, now: u64) -> bool {
        self.first_deadline <= now
    }

    /// Returns up to `max_keys` keys whose expiry time is at or before `now`. A key keeps being
    /// returned until it is reindexed.
    pub fn expired_keys(&mut self, now: u64, max_keys: usize) -> Result<Vec<Vec<u8>>> {
        if !self.may_have_expired_keys(now) {
            return Ok(Vec::new());
        }
        let mut expired = Vec::new();
        let mut first = u64::MAX;
        for layer in self.layers.iter_oldest_first() {
            let mut terms = layer.terms_from(
                &TermNamespace::DEADLINES.encode_term(&self.first_deadline.to_be_bytes()),
            )?;
            while let Some((term, postings)) = terms.next_with_prefix(&TermNamespace::DEADLINES.0) {
                let deadline = decode_integer_term(term);
                if deadline > now || expired.len() >= max_keys {
                    first = first.min(deadline);
                    break;
                }
                postings.for_each_document(|document| {
                    if expired.len() < max_keys
                        && self.current.contains(document)
                        && !self.overrides.contains(document)
                    {
                        expired.push(document);
                        first = first.min(deadline);
                    }
                })?;
            }
        }
        for (deadline, document) in self.overrides.deadlines() {
            first = first.min(deadline);
            if deadline > now || expired.len() >= max_keys {
                break;
            }
            expired.push(document);
        }
        self.first_deadline = first;
        expired.into_iter().map(|document| Ok(self.document_key(document)?.to_vec())).collect()
    }
}
