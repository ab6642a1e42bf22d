//! Counts elements, and finds them by rank.

use aryavarth_types::elements::Part;

use super::Elements;
use crate::blocks::Keys;
use crate::error::CommandError;

impl Elements<'_, '_, '_> {
    /// Returns the number of elements in a key range.
    pub(super) fn count(&mut self, keys: Keys<'_>) -> Result<u64, CommandError> {
        self.in_blocks(|blocks| blocks.count(keys))
    }

    /// Returns the keys of the elements at the given ranks within a non-empty key range.
    pub(super) fn keys_at(
        &mut self,
        keys: Keys<'_>,
        ranks: &[u64],
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        self.in_blocks(|blocks| blocks.keys_at(keys, ranks))
    }

    /// Returns the number of elements in `part` whose suffixes are in `from..to`.
    pub fn count_between(
        &mut self,
        part: Part,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<u64, CommandError> {
        let to = to.map_or_else(|| self.id.end(part), |to| self.id.key(part, to));
        self.count((&self.id.key(part, from), &to))
    }

    /// Returns the number of elements in `part` that sort before `suffix`.
    pub fn rank(&mut self, part: Part, suffix: &[u8]) -> Result<u64, CommandError> {
        self.count_between(part, &[], Some(suffix))
    }
}
