//! Counts elements, and finds them by rank.

use aryavarth_types::elements::CollectionPart;

use super::Elements;
use crate::blocks::ElementKeyRange;
use crate::error::CommandError;

impl Elements<'_, '_, '_> {
    /// Returns the number of elements in a key range.
    pub(super) fn count(&mut self, keys: ElementKeyRange<'_>) -> Result<u64, CommandError> {
        self.in_blocks(|blocks| blocks.count(keys))
    }

    /// Returns the keys of the elements at the given ranks within a non-empty key range.
    pub(super) fn keys_at_ranks(
        &mut self,
        keys: ElementKeyRange<'_>,
        ranks: &[u64],
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        self.in_blocks(|blocks| blocks.keys_at_ranks(keys, ranks))
    }

    /// Returns the number of elements in `part` whose suffixes are in `from..to`.
    pub fn count_in_suffix_range(
        &mut self,
        part: CollectionPart,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<u64, CommandError> {
        let to = to.map_or_else(|| self.id.part_end_key(part), |to| self.id.element_key(part, to));
        self.count((&self.id.element_key(part, from), &to))
    }

    /// Returns the number of elements in `part` that sort before `suffix`.
    pub fn rank(&mut self, part: CollectionPart, suffix: &[u8]) -> Result<u64, CommandError> {
        self.count_in_suffix_range(part, &[], Some(suffix))
    }
}
