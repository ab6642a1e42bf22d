//! Checks Bloom filters that exist only on the site under test, so that the model does not need the
//! Bloom module.
//!
//! ```text
//!  add items and record the filters' state ─▶ run an event ─▶ verify the items and the state
//! ```
//!
//! A Redis without the module can neither store nor load these filters. They are therefore removed
//! before any event that involves a Redis, and recreated afterwards.

use crate::client::{Client, CommandArgs, format_reply, split_args};
use crate::events::UnmodeledKeyPolicy;
use crate::failure::{Result, fail_with, retry};
use crate::script::Step;
use crate::site::Endpoint;

/// The key and initial capacity of each filter. The small filter grows by adding layers, and the
/// large one is stored in chunks.
const FILTERS: [(&str, usize); 2] = [("{a}small-filter", 30), ("{b}large-filter", 20_000)];
const ITEMS_OF_STEP: usize = 40;

/// Returns whether `key` is one of the Bloom filters that are deliberately absent from the model.
pub fn is_unmodeled_key(key: &[u8]) -> bool {
    FILTERS.iter().any(|(name, _)| name.as_bytes() == key)
}

#[derive(Default)]
pub struct BloomFilterChecker {
    /// Number of items in each Bloom filter. The items are the integers below this number. Zero
    /// means that the filters do not exist.
    items: usize,
    /// The result of [`describe`] after the last addition.
    replies: Vec<String>,
}

impl BloomFilterChecker {
    /// Prepares the test's Bloom filters for `step` by adding more items to them. If the step would
    /// not preserve the filters, deletes them instead.
    pub fn prepare_for_step(&mut self, endpoint: &Endpoint, step: &Step) -> Result {
        if step.unmodeled_key_policy() != UnmodeledKeyPolicy::Kept {
            if std::mem::take(self).items > 0 {
                endpoint.connect()?.pipeline_checked(&each("UNLINK ?"))?;
            }
            return Ok(());
        }
        let items = numbers(self.items..self.items + ITEMS_OF_STEP);
        let insertions = FILTERS.map(|(key, capacity)| {
            split_args(&format!("BF.INSERT {key} CAPACITY {capacity} ITEMS {items}"))
        });
        let mut client = endpoint.connect()?;
        client.pipeline_checked(&insertions)?;
        *self = BloomFilterChecker {
            items: self.items + ITEMS_OF_STEP,
            replies: describe(&mut client)?,
        };
        Ok(())
    }

    pub fn check(&self, endpoint: &Endpoint) -> Result {
        if self.items == 0 {
            return Ok(());
        }
        let searches = each(&format!("BF.MEXISTS ? {}", numbers(0..self.items)));
        let found = retry("the filters", || endpoint.connect()?.pipeline_checked(&searches))?;
        for ((key, _), found) in FILTERS.iter().zip(found) {
            let missing =
                self.items - found.elements().iter().filter(|it| format_reply(it) == "1").count();
            if missing > 0 {
                return fail_with(format!("{key} lacks {missing} of {} items", self.items));
            }
        }
        let replies = retry("the filters", || describe(&mut endpoint.connect()?))?;
        match self.replies.iter().zip(replies).find(|(wanted, found)| *wanted != found) {
            Some((wanted, found)) => fail_with(format!("filters: wanted {wanted}, found {found}")),
            None => Ok(()),
        }
    }
}

fn describe(client: &mut Client) -> Result<Vec<String>> {
    let commands = ["BF.CARD ?", "BF.INFO ?", "DUMP ?"].map(each).concat();
    Ok(client.pipeline_checked(&commands)?.iter().map(format_reply).collect())
}

/// Builds one command per filter from `line`, substituting the filter's key for `?`.
fn each(line: &str) -> Vec<CommandArgs> {
    FILTERS.iter().map(|(key, _)| split_args(&line.replace('?', key))).collect()
}

fn numbers(range: std::ops::Range<usize>) -> String {
    range.map(|number| number.to_string()).collect::<Vec<_>>().join(" ")
}
