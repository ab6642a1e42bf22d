//! Searches a list for items equal to a value, as `LPOS`, `LREM` and `LINSERT` do.

use std::ops::ControlFlow;

use aryavarth_types::list::{List, ListEnd};
use aryavarth_types::packing::is_same_name;

use crate::error::CommandError;
use crate::handles::map::{ItemRef, MapView};

/// Number of items that a search reads at first, because matches tend to be near the starting end.
const FIRST_READ: usize = 16;

/// Options that select which matching list items a search returns.
#[derive(Clone, Copy, Debug)]
pub struct ListSearch {
    pub from: ListEnd,
    /// Number of matches to skip before returning any.
    pub skipped: usize,
    /// Maximum number of matches to return.
    pub most: usize,
    /// Maximum number of items to compare.
    pub compared: usize,
}

impl ListSearch {
    /// Creates a search that starts at the given end of the list. `most` is the maximum number of
    /// matches.
    pub(super) fn first_matches(from: ListEnd, most: usize) -> ListSearch {
        ListSearch { from, skipped: 0, most, compared: usize::MAX }
    }

    /// Returns the result of `take` for each selected item that equals `wanted`.
    pub(super) fn find<T>(
        &self,
        list: &mut MapView<'_, '_, '_, List>,
        wanted: &[u8],
        take: impl Fn(ItemRef<'_>) -> Result<T, CommandError>,
    ) -> Result<Vec<T>, CommandError> {
        let ranks = self.from.outermost_ranks(self.compared, list.len()?);
        // Fetch a short range in a single read. Each read is larger than the previous one, so a
        // second read would fetch many items beyond the range.
        let expected = if ranks.len() <= 2 * FIRST_READ { ranks.len() } else { FIRST_READ };
        let mut matches = 0;
        let mut found = Vec::new();
        list.range(ranks, self.from, expected, |item| {
            if is_same_name(item.value, wanted) {
                matches += 1;
                if matches > self.skipped {
                    found.push(take(item)?);
                }
                if found.len() >= self.most {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }
}
