//! Avoids reindexing a key whose indexed content has not changed.
//!
//! Each document is stored with a digest of the content that was read for it, which consists only
//! of the fields or paths in the schema. The digest is SHA-256 with a secret prefix, truncated to
//! 128 bits, so a client cannot construct a change that goes unnoticed.
//!
//! A write that keeps the digest, such as `EXPIRE`, can still change the key's expiry time and its
//! position in the write order. Layers are immutable, so the new values are kept in memory as an
//! *override*. If there is no room for another override, the key is reindexed. Searches return the
//! same results in either case.
//!
//! # Invariants
//! - Only indexed documents have overrides.
//! - The order and the deadline term in a layer are ignored for a document that has an override.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::ops::RangeBounds;

use aryavarth_query::{KeyContent, StoredDocument};
use sha2::{Digest, Sha256};

use super::Index;
use crate::columns::{DIGESTS, DocumentMetadata};
use crate::error::Result;

/// Maximum number of overrides in an index, which bounds their share of each checkpoint.
const MAX_OVERRIDES: usize = 1 << 16;
/// Estimated memory of one override in bytes, assuming that the B-tree nodes are half full.
const OVERRIDE_MEMORY: usize = 112;

pub(super) type ContentDigest = [u8; 16];

/// The current write order and expiry time of a document that was not reindexed.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct MetadataOverride {
    #[prost(uint32, tag = 1)]
    pub document: u32,
    #[prost(uint64, tag = 2)]
    pub order: u64,
    #[prost(uint64, optional, tag = 3)]
    pub deadline: Option<u64>,
}

pub(super) struct MetadataOverrides {
    by_document: BTreeMap<u32, MetadataOverride>,
    by_deadline: BTreeSet<(u64, u32)>,
    capacity: usize,
}

impl MetadataOverrides {
    pub fn new() -> MetadataOverrides {
        MetadataOverrides {
            by_document: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
            capacity: MAX_OVERRIDES,
        }
    }

    pub fn contains(&self, document: u32) -> bool {
        self.by_document.contains_key(&document)
    }

    pub fn insert(&mut self, entry: MetadataOverride) {
        self.remove(entry.document);
        self.by_document.insert(entry.document, entry);
        self.by_deadline.extend(entry.deadline.map(|deadline| (deadline, entry.document)));
    }

    pub fn remove(&mut self, document: u32) {
        if let Some(deadline) = self.by_document.remove(&document).and_then(|it| it.deadline) {
            self.by_deadline.remove(&(deadline, document));
        }
    }

    /// Returns the overrides of a range of documents, in ascending order.
    pub fn in_range(&self, documents: impl RangeBounds<u32>) -> Vec<MetadataOverride> {
        self.by_document.range(documents).map(|(_, entry)| *entry).collect()
    }

    /// Iterates over pairs of expiry time and document, starting with the earliest.
    pub fn deadlines(&self) -> impl Iterator<Item = (u64, u32)> {
        self.by_deadline.iter().copied()
    }

    pub fn memory_usage(&self) -> usize {
        self.by_document.len() * OVERRIDE_MEMORY
    }
}

/// Generates the secret for the digests of a new index. [`RandomState`] is seeded from the
/// operating system's secure random number generator.
pub(super) fn generate_digest_key() -> Vec<u8> {
    let state = RandomState::new();
    [0_u8, 1].map(|half| state.hash_one(half).to_le_bytes()).concat()
}

/// Encodes the expiry time that follows the digest in the [`DIGESTS`] column.
pub(super) fn encode_deadline(deadline: Option<u64>) -> [u8; 8] {
    deadline.unwrap_or(u64::MAX).to_le_bytes()
}

impl Index {
    /// Limits the memory that tracks keys which were written without being reindexed. Lowering the
    /// limit only prevents further growth.
    pub fn limit_override_memory(&mut self, bytes: usize) {
        self.overrides.capacity = MAX_OVERRIDES.min(bytes / OVERRIDE_MEMORY);
    }

    pub(super) fn digest(&self, content: &KeyContent) -> ContentDigest {
        let mut hasher = Sha256::new();
        hasher.update(&self.summary.digest_key);
        match content {
            KeyContent::Json(text) => hasher.update(text),
            KeyContent::Hash(fields) => {
                for bytes in fields.iter().flat_map(|(name, value)| [name, value]) {
                    hasher.update((bytes.len() as u64).to_le_bytes());
                    hasher.update(bytes);
                }
            }
        }
        let digest = hasher.finalize();
        std::array::from_fn(|index| digest[index])
    }

    /// Tries to make `document` represent `stored`, whose content has the given digest. Returns
    /// false if the key must be reindexed instead.
    pub(super) fn keep_if_unchanged(
        &mut self,
        document: u32,
        stored: &StoredDocument,
        digest: &ContentDigest,
    ) -> Result<bool> {
        if !self.indexed.contains(document) {
            return Ok(false);
        }
        let &StoredDocument { order, deadline, .. } = stored;
        let value = self.layers.column_value(DIGESTS, document)?;
        let Some(indexed_deadline) = value.strip_prefix(&digest[..]) else { return Ok(false) };
        if !self.overrides.contains(document) {
            if indexed_deadline == encode_deadline(deadline)
                && self.document_metadata(document)?.indexed_order == order
            {
                return Ok(true);
            }
            if self.overrides.by_document.len() >= self.overrides.capacity {
                return Ok(false);
            }
        }
        self.overrides.insert(MetadataOverride { document, order, deadline });
        self.first_deadline = self.first_deadline.min(deadline.unwrap_or(u64::MAX));
        Ok(true)
    }

    /// Returns a function that gives a document's position in the write order, from its number and
    /// its stored metadata. The function is fastest for documents in ascending order.
    pub(crate) fn write_order_reader(&self) -> impl FnMut(u32, DocumentMetadata) -> u64 {
        // The documents in this range are known to have no override.
        let mut gap = 0..0_u32;
        move |document: u32, metadata: DocumentMetadata| {
            if !gap.contains(&document) {
                match self.overrides.by_document.range(document..).next() {
                    Some((_, entry)) if entry.document == document => return entry.order,
                    next => gap = document..next.map_or(u32::MAX, |(_, entry)| entry.document),
                }
            }
            metadata.indexed_order
        }
    }
}
