//! The root record of a large collection, which is stored as the value of the client's key.
//!
//! ```text
//!  form = 1 │ slot tag │ number u64
//!  form = 2 │ slot tag │ number u64 │ end u64 │ deadline u64     a hash whose fields all expire
//!  form = 5, 6: as 1 and 2, followed by encoding u8 │ last arrival u16, see `compact`
//!  form ≥ 8 │ slot tag │ number u64 │ …                          the module type with this number
//! ```
//!
//! A hash ceases to exist once all of its fields have expired. A root of form 2 therefore expires
//! with the last field, at `end`, and separately stores the key's own deadline, or 0 if there is
//! none. Small hashes use the same technique; see [`hash`](crate::hash).

use aryavarth::{UnixMillis, ValueTag};

use super::{CollectionId, CompactEncodingState};
use crate::types::{ModuleType, is_root};

const FORM: u8 = 1;
const EXPIRING_FORM: u8 = 2;
const COMPACT_FORM: u8 = 5;
const COMPACT_EXPIRING_FORM: u8 = 6;
/// Length in bytes of a large collection's root record (the metadata stored under its key), without
/// any optional fields.
pub(crate) const LENGTH: usize = 1 + 2 + 8;
/// Length in bytes of the root record of a large hash in which every field has an expiration time.
const EXPIRING_LENGTH: usize = LENGTH + 8 + 8;

impl CollectionId {
    /// Encodes the metadata that is stored under a large collection's key, without the optional
    /// expiration times and encoding state.
    pub fn encode_plain_root(self) -> [u8; LENGTH] {
        let mut root = [FORM; LENGTH];
        root[1..3].copy_from_slice(&self.slot_tag);
        root[3..].copy_from_slice(&self.number.to_be_bytes());
        root
    }

    /// Encodes the metadata stored under the key of a large hash whose last field expires at
    /// `last_field_expiry`. The key itself must have no expiration time.
    pub fn encode_expiring_root(self, last_field_expiry: UnixMillis) -> Vec<u8> {
        let mut root =
            [&self.encode_plain_root()[..], &last_field_expiry.0.to_be_bytes(), &[0; 8]].concat();
        root[0] = EXPIRING_FORM;
        root
    }

    /// Encodes an [expiring root](CollectionId::encode_expiring_root) if `last_expiry` is given and
    /// a plain root otherwise, followed by any compact encoding state.
    pub fn encode_root(
        self,
        last_expiry: Option<UnixMillis>,
        compact: Option<CompactEncodingState>,
    ) -> Vec<u8> {
        let mut root = last_expiry.map_or_else(
            || self.encode_plain_root().to_vec(),
            |last_expiry| self.encode_expiring_root(last_expiry),
        );
        if let Some(compact) = compact {
            root[0] = if last_expiry.is_some() { COMPACT_EXPIRING_FORM } else { COMPACT_FORM };
            root.extend(compact.encode());
        }
        root
    }

    /// Encodes the root record of a [module-type](crate::module) value from its encoded header.
    pub(crate) fn encode_module_root(self, header: &[u8]) -> Vec<u8> {
        [&header[..1], &self.encode_plain_root()[1..], &header[1..]].concat()
    }

    /// Returns a copy of another collection's metadata record that points to this collection
    /// instead. Expiration times and state are preserved.
    pub fn rewrite_root_id(self, source_root: &[u8]) -> Vec<u8> {
        let mut root = source_root.to_vec();
        if let Some(id) = root.get_mut(1..LENGTH) {
            id.copy_from_slice(&self.encode_plain_root()[1..]);
        }
        root
    }

    /// Extracts the collection ID from the metadata stored under a large collection's key. Returns
    /// `None` if the record is malformed or was written by a newer release.
    pub fn from_root(root: &[u8]) -> Option<CollectionId> {
        let (id, _) = root.split_first_chunk::<LENGTH>()?;
        let [form, first, second, number @ ..] = *id;
        let length = match form {
            FORM => LENGTH,
            EXPIRING_FORM => EXPIRING_LENGTH,
            COMPACT_FORM => {
                compact_state_from_root(root).map(|_| LENGTH + CompactEncodingState::LENGTH)?
            }
            COMPACT_EXPIRING_FORM => compact_state_from_root(root)
                .map(|_| EXPIRING_LENGTH + CompactEncodingState::LENGTH)?,
            ModuleType::FIRST_NUMBER.. => root.len(),
            _ => return None,
        };
        let id = CollectionId { slot_tag: [first, second], number: u64::from_be_bytes(number) };
        (root.len() == length).then_some(id)
    }

    /// Returns the collection ID if the record is the root of a large collection, and `None`
    /// otherwise.
    #[inline]
    pub fn from_record(tag: ValueTag, value: &[u8]) -> Option<CollectionId> {
        if is_root(tag) { CollectionId::from_root(value) } else { None }
    }
}

/// For a hash whose fields all expire, returns the last field's expiration time and the key's own
/// deadline.
fn deadlines(root: &[u8]) -> Option<(UnixMillis, Option<UnixMillis>)> {
    root.first().filter(|form| matches!(**form, EXPIRING_FORM | COMPACT_EXPIRING_FORM))?;
    let root: &[u8; EXPIRING_LENGTH] = root.first_chunk()?;
    let (end, deadline) = root[LENGTH..].split_first_chunk()?;
    let deadline = u64::from_be_bytes(deadline.try_into().ok()?);
    let end = UnixMillis(u64::from_be_bytes(*end));
    Some((end, (deadline > 0).then_some(UnixMillis(deadline))))
}

/// Returns the expiration time of a hash's last field, or `None` unless all of its fields expire.
pub fn last_field_deadline(root: &[u8]) -> Option<UnixMillis> {
    deadlines(root).map(|(end, _)| end)
}

/// Returns the compact encoding state in a root, or `None` if Redis would not encode this
/// collection compactly.
#[inline]
pub fn compact_state_from_root(root: &[u8]) -> Option<CompactEncodingState> {
    root.first().filter(|form| matches!(**form, COMPACT_FORM | COMPACT_EXPIRING_FORM))?;
    CompactEncodingState::decode(*root.last_chunk()?)
}

/// Returns the expiration time set on a large collection's key. This can differ from the record's
/// `expires_at`, because the record of a hash also expires when the hash's last field does.
pub fn key_deadline(root: &[u8], expires_at: Option<UnixMillis>) -> Option<UnixMillis> {
    deadlines(root).map_or(expires_at, |(_, deadline)| deadline)
}

/// Stores a key's expiration time inside the metadata of a large hash whose fields all expire.
/// Returns the new metadata and the time at which its record should expire.
///
/// Returns `None` if some element never expires, in which case the record simply expires with the
/// key.
pub fn with_key_deadline(
    root: &[u8],
    key_deadline: Option<UnixMillis>,
) -> Option<(Vec<u8>, UnixMillis)> {
    let end = last_field_deadline(root)?;
    let number = key_deadline.map_or(0, |at| at.0);
    let bytes = [&root[..LENGTH + 8], &number.to_be_bytes(), &root[EXPIRING_LENGTH..]].concat();
    Some((bytes, key_deadline.map_or(end, |at| at.min(end))))
}

#[cfg(test)]
mod tests {
    use aryavarth_topology::Slot;

    use super::*;

    #[test]
    fn a_root_contains_the_deadlines_of_a_hash() {
        let id = CollectionId::new(Slot::for_key(b"key"), 7);
        let lasting = id.encode_plain_root();
        let expiring = id.encode_expiring_root(UnixMillis(5));
        assert_eq!(with_key_deadline(&lasting, Some(UnixMillis(3))), None);
        assert_eq!(
            (last_field_deadline(&lasting), last_field_deadline(&expiring)),
            (None, Some(UnixMillis(5)))
        );
        assert_eq!(key_deadline(&lasting, Some(UnixMillis(3))), Some(UnixMillis(3)));
        for (deadline, expires_at) in [(None, 5), (Some(7), 5), (Some(3), 3)] {
            let deadline = deadline.map(UnixMillis);
            let (root, at) = with_key_deadline(&expiring, deadline).unwrap();
            assert_eq!((at, key_deadline(&root, Some(at))), (UnixMillis(expires_at), deadline));
            let other = id.with_key_slot(b"other");
            let copy = other.rewrite_root_id(&root);
            assert_eq!(CollectionId::from_root(&root), Some(id));
            assert_eq!(CollectionId::from_root(&copy), Some(other));
            assert_eq!(
                (last_field_deadline(&copy), key_deadline(&copy, None)),
                (last_field_deadline(&root), deadline)
            );
        }
        assert_eq!(
            id.with_key_slot(b"other").rewrite_root_id(&lasting),
            id.with_key_slot(b"other").encode_plain_root()
        );
    }

    #[test]
    fn malformed_roots_are_rejected() {
        let id = CollectionId::new(Slot::for_key(b"key"), 7);
        let lasting = id.encode_plain_root().to_vec();
        let expiring = id.encode_expiring_root(UnixMillis(5));
        for root in [lasting, expiring] {
            assert_eq!(CollectionId::from_root(&root[..root.len() - 1]), None);
            assert_eq!(CollectionId::from_root(&[&root[..], &[0]].concat()), None);
            let later = [&[3][..], &root[1..]].concat();
            assert_eq!(CollectionId::from_root(&later), None);
        }
        assert_eq!(CollectionId::from_root(b""), None);
    }
}
