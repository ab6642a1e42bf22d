//! Per-connection fieldsets, which are lists of field names that a client has prepared for
//! `HIMPORT SET`.

use std::collections::BTreeMap;

use aryavarth_resp::{Args, OwnedRequest};

/// The argument index of the first field in `HIMPORT PREPARE name field [field …]`.
const FIRST_FIELD: usize = 3;

#[derive(Debug)]
pub struct Fieldset {
    /// The complete `HIMPORT PREPARE` request that defined this fieldset.
    request: OwnedRequest,
    /// Zero-based field indexes in the order in which Redis returns the fields: by length, then
    /// lexicographically.
    order: Vec<usize>,
}

impl Fieldset {
    /// Creates a fieldset from an `HIMPORT PREPARE name field [field …]` request. Returns `None` if
    /// a field is repeated.
    pub fn new(request: Args<'_>) -> Option<Fieldset> {
        let names = request.starting_at(FIRST_FIELD);
        let mut order: Vec<usize> = (0..names.len()).collect();
        order.sort_unstable_by(|one, other| {
            let one = &names[*one];
            let other = &names[*other];
            one.len().cmp(&other.len()).then_with(|| one.cmp(other))
        });
        let repeats = order.windows(2).any(|pair| names[pair[0]] == names[pair[1]]);
        (!repeats).then(|| Fieldset { request: OwnedRequest::from_args(request), order })
    }

    /// Returns the request that prepares the same fieldset on another connection.
    pub fn preparation_request(&self) -> Args<'_> {
        self.request.args()
    }

    /// Pairs each field with its value. `values` must be in the order in which the fields were
    /// prepared. Returns `None` if the counts differ.
    pub fn zip_with_values<'a>(
        &'a self,
        values: Args<'a>,
    ) -> Option<impl Iterator<Item = (&'a [u8], &'a [u8])>> {
        let names = self.preparation_request().starting_at(FIRST_FIELD);
        let pair = move |place: &usize| names.get(*place).zip(values.get(*place));
        (values.len() == self.order.len()).then(|| self.order.iter().filter_map(pair))
    }

    fn memory(&self) -> usize {
        let order = self.order.capacity() * size_of::<usize>();
        size_of::<Fieldset>() + self.request.allocated_bytes() + order
    }
}

/// The fieldsets of a connection, by name.
#[derive(Debug, Default)]
pub struct Fieldsets {
    by_name: BTreeMap<Box<[u8]>, Fieldset>,
    memory: usize,
}

impl Fieldsets {
    pub fn get(&self, name: &[u8]) -> Option<&Fieldset> {
        self.by_name.get(name)
    }

    /// Adds a fieldset, replacing any existing one with the same name.
    pub fn insert(&mut self, name: &[u8], fieldset: Fieldset) {
        self.remove(name);
        self.memory += name.len() + fieldset.memory();
        self.by_name.insert(name.into(), fieldset);
    }

    /// Removes the named fieldset, and returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let removed = self.by_name.remove(name);
        self.memory -= removed.as_ref().map_or(0, |fieldset| name.len() + fieldset.memory());
        removed.is_some()
    }

    /// Removes all fieldsets, and returns how many there were.
    pub fn clear(&mut self) -> usize {
        std::mem::take(self).by_name.len()
    }

    /// Returns the memory used by the fieldsets, in bytes.
    pub fn memory_usage(&self) -> usize {
        self.memory
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fieldset(names: &[&str]) -> Option<Fieldset> {
        let words = [&["HIMPORT", "PREPARE", "set"][..], names].concat();
        let request = OwnedRequest::from_arguments(words.iter().map(|word| word.as_bytes()));
        Fieldset::new(request.args())
    }

    #[test]
    fn values_belong_to_the_fields_in_the_order_of_the_request() {
        let fieldset = fieldset(&["long", "b", "a", ""]).unwrap();
        let values = OwnedRequest::from_arguments([&b"1"[..], b"2", b"3", b"4"]);
        let pairs: Vec<_> = fieldset.zip_with_values(values.args()).unwrap().collect();
        let expected = [("", "4"), ("a", "3"), ("b", "2"), ("long", "1")];
        assert_eq!(pairs, expected.map(|(name, value)| (name.as_bytes(), value.as_bytes())));
        assert!(fieldset.zip_with_values(values.args().starting_at(1)).is_none());
    }

    #[test]
    fn a_field_cannot_be_repeated() {
        assert!(fieldset(&["a", "b", "a"]).is_none());
    }

    #[test]
    fn removed_fieldsets_take_no_memory() {
        let mut fieldsets = Fieldsets::default();
        fieldsets.insert(b"one", fieldset(&["a", "b"]).unwrap());
        let memory = fieldsets.memory_usage();
        assert!(memory > 0);
        fieldsets.insert(b"two", fieldset(&["a", "b"]).unwrap());
        fieldsets.insert(b"two", fieldset(&["a", "b"]).unwrap());
        assert_eq!(fieldsets.memory_usage(), 2 * memory);
        assert!(fieldsets.remove(b"two") && !fieldsets.remove(b"two"));
        assert_eq!(fieldsets.memory_usage(), memory);
        assert_eq!((fieldsets.clear(), fieldsets.memory_usage()), (1, 0));
    }
}
