//! Deduplicates the keys of a request so that each value is read only once. Otherwise, a short
//! request could exhaust memory with copies of one large value.
//!
//! ```text
//!  ZUNION 4 a b a a ─▶ keys a b    places 0 1 0 0
//! ```

use std::collections::HashMap;

/// Number of distinct keys that are searched linearly. Only further keys are hashed.
const FEW: usize = 8;

pub struct DistinctKeys<'k> {
    /// The distinct keys, in order of first occurrence.
    pub keys: Vec<&'k [u8]>,
    /// The index into `keys` for each key argument of the request.
    pub places: Vec<usize>,
}

impl<'k> DistinctKeys<'k> {
    pub fn from_keys(all_keys: impl Iterator<Item = &'k [u8]>) -> DistinctKeys<'k> {
        let mut keys: Vec<&[u8]> = Vec::new();
        let mut places = Vec::new();
        let mut known = HashMap::new();
        for key in all_keys {
            let place = match keys.iter().take(FEW).position(|earlier| *earlier == key) {
                Some(place) => place,
                None if keys.len() < FEW => keys.len(),
                None => *known.entry(key).or_insert(keys.len()),
            };
            if place == keys.len() {
                keys.push(key);
            }
            places.push(place);
        }
        DistinctKeys { keys, places }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_keys_share_an_index() {
        let distinct = DistinctKeys::from_keys([&b"a"[..], b"b", b"a", b"a", b"c"].into_iter());
        assert_eq!(distinct.keys, [b"a", b"b", b"c"]);
        assert_eq!(distinct.places, [0, 1, 0, 0, 2]);
    }

    #[test]
    fn repetitions_are_found_among_many_keys() {
        let names: Vec<u8> = (0..=u8::MAX).take(2 * FEW).collect();
        let distinct = DistinctKeys::from_keys(names.chunks(1).chain(names.chunks(1)));
        assert_eq!(distinct.keys.concat(), names);
        assert!(distinct.places.into_iter().eq((0..2 * FEW).chain(0..2 * FEW)));
    }
}
