//! Searches a list for items equal to a value, as `LPOS` does.

use aryavarth_types::elements::CollectionPart;
use aryavarth_types::list::{Items, ListEnd};

use crate::error::CommandError;
use crate::handles::elements::Elements;

/// Maximum number of items in the first read of a large list.
const FIRST_READ: usize = 32;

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
    /// Returns the indexes of the matching items in a small list.
    pub(super) fn find(&self, items: &Items<'_>, wanted: &[u8]) -> Vec<usize> {
        let compared = items.clone().iter_from(self.from).take(self.compared).enumerate();
        let matching = compared.filter(|(_, item)| *item == wanted).map(|(distance, _)| distance);
        let found = matching.skip(self.skipped).take(self.most);
        found.map(|distance| self.index(distance, items.len())).collect()
    }

    /// Like [`find`](ListSearch::find), but for a large list. Stops reading once it has enough
    /// matches.
    pub(super) fn find_in_large_list(
        &self,
        list: &mut Elements<'_, '_, '_>,
        wanted: &[u8],
    ) -> Result<Vec<usize>, CommandError> {
        let length = list.len()? as usize;
        let mut walk = list
            .range_cursor(CollectionPart::Items, &[], None, self.from)
            .with_size_hint(self.compared.min(FIRST_READ));
        let mut found = Vec::new();
        let mut skipped = 0;
        for distance in 0..self.compared.min(length) {
            let Some(item) = walk.next_buffered(list)? else { break };
            if item.value() != wanted {
                continue;
            }
            if skipped < self.skipped {
                skipped += 1;
                continue;
            }
            found.push(self.index(distance, length));
            if found.len() == self.most {
                break;
            }
        }
        Ok(found)
    }

    /// Converts a distance from the end where the search started into a list index.
    fn index(&self, distance: usize, length: usize) -> usize {
        match self.from {
            ListEnd::Left => distance,
            ListEnd::Right => length - 1 - distance,
        }
    }
}
