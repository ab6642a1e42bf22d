//! Selects random elements of a large collection without computing their ranks.
//!
//! This uses rejection sampling: it draws from both the stored and the uncommitted elements until
//! it finds one that has not been replaced or removed. Selecting by rank would require every
//! command to iterate over all uncommitted changes.

use std::collections::BTreeSet;

use aryavarth_types::elements::Element;
use aryavarth_types::picks;
use fastrand::Rng;

use super::Elements;
use crate::error::CommandError;
use crate::random::generator;

/// Number of consecutive rejected draws after which sampling falls back to selection by rank.
const MAX_MISSES: usize = 32;
/// Maximum number of elements to look up while one version of the store is pinned. The number is
/// limited because the store cannot free memory during that time.
pub(super) const LOOKUPS_PER_VERSION: usize = 1024;

/// Returns `count` distinct elements chosen uniformly at random, or all elements if there are
/// fewer.
pub fn sample(
    elements: &mut Elements<'_, '_, '_>,
    count: usize,
) -> Result<Vec<Element>, CommandError> {
    let length = elements.len()? as usize;
    if count >= length {
        return elements.read_all();
    }
    elements.cx.work_budget().declare_element_reads(count as u64)?;
    let mut random = generator();
    // Draw elements at random only if at most half of the collection is requested. Beyond that,
    // most draws would hit elements that were already chosen.
    if count <= length / 2
        && let Some(drawn) = draw(elements, count, &mut random)?
    {
        return elements.load_by_keys(drawn);
    }
    let places = picks::sample_distinct(count, length, &mut random);
    let places: Vec<u64> = places.into_iter().map(|place| place as u64).collect();
    elements.load_by_ranks(&places)
}

/// Draws the keys of `count` distinct elements. Returns `None` if too many draws in a row were
/// rejected.
fn draw(
    elements: &mut Elements<'_, '_, '_>,
    count: usize,
    random: &mut Rng,
) -> Result<Option<BTreeSet<Vec<u8>>>, CommandError> {
    let ranges = elements.live_key_ranges();
    let mut drawn = BTreeSet::new();
    let mut misses = 0;
    while drawn.len() < count && misses < MAX_MISSES {
        if !drawn.is_empty() {
            elements.cx.access.with_paused_reader(|| ());
        }
        let wanted = count.min(drawn.len() + LOOKUPS_PER_VERSION);
        elements.in_blocks(|blocks| {
            let all = ranges
                .iter()
                .map(|(from, to)| blocks.sample_space((from, to)))
                .collect::<Result<Vec<_>, _>>()?;
            let total: u64 = all.iter().map(|lots| lots.count).sum();
            while drawn.len() < wanted && misses < MAX_MISSES {
                let mut lot = random.u64(..total.max(1));
                let lots = all
                    .iter()
                    .find(|it| lot.checked_sub(it.count).map(|rest| lot = rest).is_none());
                let key = lots.map_or(Ok(None), |lots| blocks.key_at_sample_index(lots, lot))?;
                misses = if key.is_some_and(|key| drawn.insert(key)) { 0 } else { misses + 1 };
            }
            Ok(())
        })?;
    }
    Ok((drawn.len() == count).then_some(drawn))
}
