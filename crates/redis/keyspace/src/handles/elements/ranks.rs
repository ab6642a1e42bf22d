//! Counts elements, and finds them by rank.

use aryavarth_types::elements::Part;

use super::Elements;
use crate::blocks::Keys;
use crate::error::CommandError;

impl Elements<'_, '_, '_> {
    /// Number of elements in a range of keys.
    pub(super) fn count(&mut self, keys: Keys<'_>) -> Result<u64, CommandError> {
        self.in_blocks(|blocks| blocks.count(keys))
    }

    /// The keys with these ranks among the elements in a range of keys that is not empty.
    pub(super) fn keys_at(
        &mut self,
        keys: Keys<'_>,
        ranks: &[u64],
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        self.in_blocks(|blocks| blocks.keys_at(keys, ranks))
    }

    /// Number of elements of a part whose suffixes are in `from..to`.
    pub fn count_between(
        &mut self,
        part: Part,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<u64, CommandError> {
        let to = to.map_or_else(|| self.id.end(part), |to| self.id.key(part, to));
        self.count((&self.id.key(part, from), &to))
    }

    /// Number of elements of a part that are before `suffix`.
    pub fn rank(&mut self, part: Part, suffix: &[u8]) -> Result<u64, CommandError> {
        self.count_between(part, &[], Some(suffix))
    }
}
