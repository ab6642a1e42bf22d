//! The bounds of a range of keys.

use std::ops::{self, Bound, RangeBounds};

/// A range of keys, such as `"a".."b"`, `key..`, `..=key` or `..`. Use a pair of [`Bound`]s to
/// exclude the start.
///
/// This trait exists because, with [`RangeBounds`] alone, the compiler could not infer the key type
/// for `..` or for ranges of references.
pub trait KeyRange {
    /// Returns the start and end bounds of the range.
    fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>);
}

impl KeyRange for ops::RangeFull {
    fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (Bound::Unbounded, Bound::Unbounded)
    }
}

macro_rules! key_ranges {
    ($($range:ty),+ $(,)?) => {
        $(impl<K: AsRef<[u8]>> KeyRange for $range {
            fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
                let start = RangeBounds::<K>::start_bound(self);
                let end = RangeBounds::<K>::end_bound(self);
                (start.map(AsRef::as_ref), end.map(AsRef::as_ref))
            }
        })+
    };
}

key_ranges!(
    ops::Range<K>,
    ops::RangeInclusive<K>,
    ops::RangeFrom<K>,
    ops::RangeTo<K>,
    ops::RangeToInclusive<K>,
    (Bound<K>, Bound<K>),
);

/// The bounds of a key range, holding owned copies of the keys.
#[derive(Clone, Debug)]
pub struct OwnedKeyRange([Bound<Vec<u8>>; 2]);

impl OwnedKeyRange {
    pub fn new(range: impl KeyRange) -> OwnedKeyRange {
        let (start, end) = range.bounds();
        OwnedKeyRange([start, end].map(|bound| bound.map(<[u8]>::to_vec)))
    }

    pub fn from_prefix(prefix: &[u8]) -> OwnedKeyRange {
        // Compute the smallest byte string that is greater than every key with this prefix.
        let mut end = prefix.to_vec();
        while end.pop_if(|last| *last == u8::MAX).is_some() {}
        let end = match end.last_mut() {
            Some(last) => {
                *last += 1;
                Bound::Excluded(end)
            }
            None => Bound::Unbounded,
        };
        OwnedKeyRange([Bound::Included(prefix.to_vec()), end])
    }

    /// Returns the start and end bounds as borrowed slices.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let [start, end] = &self.0;
        (start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice))
    }

    /// Narrows the range to start just after `key`.
    pub fn start_after(&mut self, key: &[u8]) {
        exclude(&mut self.0[0], key);
    }

    /// Narrows the range to end just before `key`.
    pub fn end_before(&mut self, key: &[u8]) {
        exclude(&mut self.0[1], key);
    }
}

/// Sets `bound` to exclude `key`, reusing its allocation if possible.
fn exclude(bound: &mut Bound<Vec<u8>>, key: &[u8]) {
    let mut bytes = match std::mem::replace(bound, Bound::Unbounded) {
        Bound::Included(old) | Bound::Excluded(old) => old,
        Bound::Unbounded => Vec::new(),
    };
    bytes.clear();
    bytes.extend_from_slice(key);
    *bound = Bound::Excluded(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_greater_string() {
        let end = |prefix: &[u8]| OwnedKeyRange::from_prefix(prefix).bounds().1.map(<[u8]>::to_vec);
        assert_eq!(end(b"ab"), Bound::Excluded(b"ac".to_vec()));
        assert_eq!(end(b"a\xff\xff"), Bound::Excluded(b"b".to_vec()));
        assert_eq!(end(b"\xff"), Bound::Unbounded);
        assert_eq!(end(b""), Bound::Unbounded);
    }
}
