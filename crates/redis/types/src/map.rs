//! Lookups and updates by element name, for collections that are stored in a single record.
//!
//! Most commands name one or two elements of a value that is a few hundred bytes long. Decoding all
//! elements and encoding them again would cost several times as much as the change itself, so the
//! `packed_*` functions search and edit the encoded bytes directly. Each call is linear in the size
//! of the value, which would make a command with many names quadratic. Such a command decodes the
//! value into a [table](PackedCollection::Table) with a hash index instead. Both ways produce
//! exactly the same bytes.

use aryavarth::UnixMillis;

use crate::types::Collection;

/// A list, set, hash or sorted set, which can be used without decoding its packed format.
pub trait PackedCollection: Collection {
    /// The decoded representation that is used to access many elements by name.
    type Table: Collection;

    /// The encoding of a collection without elements.
    const EMPTY: &'static [u8];

    /// Returns the number of elements that have not expired at `now`, or `None` if the header is
    /// malformed.
    fn packed_len(packed: &[u8], now: UnixMillis) -> Option<usize>;
}

/// A collection that maps unique names to values: a hash, set or sorted set.
pub trait NamedCollection: PackedCollection {
    /// The data associated with a name: a hash field's value and deadline, a sorted set member's
    /// score, or nothing for a set member.
    type Value<'v>: Copy;

    /// Decodes a value from the bytes that a block stores. Returns `None` if they are malformed.
    fn decode_value(bytes: &[u8], deadline: Option<UnixMillis>) -> Option<Self::Value<'_>>;

    /// Returns the bytes that a block stores for `value`, and the value's deadline.
    fn encode_value(value: Self::Value<'_>) -> (impl AsRef<[u8]>, Option<UnixMillis>);

    /// Returns the value of `name`, unless it is absent or has expired at `now`.
    fn packed_get<'p>(packed: &'p [u8], name: &[u8], now: UnixMillis) -> Option<Self::Value<'p>>;

    /// Sets `name` to `value` in place, or removes it if `value` is `None`, and returns whether it
    /// existed.
    ///
    /// Returns `None` and leaves the bytes untouched if they are malformed, or if the change may
    /// affect how other elements are encoded. The caller must then use a table.
    fn packed_update(
        packed: &mut Vec<u8>,
        name: &[u8],
        value: Option<Self::Value<'_>>,
    ) -> Option<bool>;

    /// Calls `visit` with the name and [encoded value](Self::encode_value) of selected elements.
    /// `ranks` yields their indexes in ascending order. The indexes count only unexpired elements,
    /// in the order in which Redis returns them.
    fn packed_for_each(
        packed: &[u8],
        now: UnixMillis,
        ranks: impl Iterator<Item = usize>,
        visit: impl FnMut(&[u8], &[u8]),
    );

    /// Returns whether Redis would store this collection as a listpack or intset.
    fn is_packed_compact(packed: &[u8]) -> bool;

    /// Decodes the elements that have not expired at `now`. Returns `None` if they are malformed.
    fn decode_table(packed: &[u8], _now: UnixMillis) -> Option<Self::Table> {
        Self::Table::decode(packed)
    }

    /// Returns the value of `name`. The table is mutable because it builds its index on demand.
    fn table_get<'t>(table: &'t mut Self::Table, name: &[u8]) -> Option<Self::Value<'t>>;

    /// Sets `name` to `value`, or removes it if `value` is `None`, and returns whether it existed.
    fn table_update(table: &mut Self::Table, name: &[u8], value: Option<Self::Value<'_>>) -> bool;
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;
    use crate::hash::{FieldValue, Hash};
    use crate::set::Set;
    use crate::sorted_set::SortedSet;

    /// Applies the same random changes in place and to a table, and compares the bytes after each.
    fn compare<C: NamedCollection>(
        steps: usize,
        name: impl Fn(&mut Rng) -> String,
        value: impl Fn(&mut Rng) -> C::Value<'static>,
    ) {
        let mut random = Rng::with_seed(steps as u64);
        let mut packed = C::EMPTY.to_vec();
        let mut table = C::Table::default();
        let mut declined = 0;
        for _ in 0..steps {
            let name = name(&mut random).into_bytes();
            let value = (random.u8(..5) > 0).then(|| value(&mut random));
            let existed = C::table_update(&mut table, &name, value);
            assert_eq!(C::packed_get(&packed, &name, UnixMillis(0)).is_some(), existed);
            let mut expected = Vec::new();
            table.encode(&mut expected);
            let before = packed.clone();
            if let Some(outcome) = C::packed_update(&mut packed, &name, value) {
                assert_eq!((outcome, &packed), (existed, &expected));
            } else {
                assert_eq!(packed, before);
                packed = expected;
                declined += 1;
            }
        }
        assert!(declined <= 1, "only the conversion of an intset needs a table");
    }

    #[test]
    fn editing_in_place_gives_the_same_bytes_as_a_table() {
        let numbers = |random: &mut Rng| (random.i64(-900..900) << 53).to_string();
        let words = |random: &mut Rng| format!("w{}", random.u8(..));
        let lengths = |random: &mut Rng| "1".repeat([0, 1, 2, 3, 64, 65, 200][random.usize(..7)]);
        let field = |length| FieldValue { bytes: &[7; 200][..length], deadline: None };
        let score = |random: &mut Rng| [-0.0, 0.0, 1.5, -2.0, f64::INFINITY][random.usize(..5)];
        // The long runs grow beyond the capacity of each compact encoding.
        compare::<Set>(900, numbers, |_| ());
        compare::<Set>(400, words, |_| ());
        compare::<Hash>(900, numbers, |random| field(random.usize(..3)));
        compare::<SortedSet>(400, words, score);
        for steps in 20..50 {
            compare::<Set>(steps, |random| random.i8(-2..2).to_string(), |_| ());
            compare::<Set>(steps, lengths, |_| ());
            compare::<Hash>(steps, lengths, |random| field(random.usize(..140)));
            compare::<SortedSet>(steps, lengths, score);
        }
    }
}
