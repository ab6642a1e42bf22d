//! Samples random elements from a collection with replacement, so the same element may be returned
//! repeatedly.

use aryavarth_resp::Reply;
use aryavarth_types::types::NamedCollection;

use super::collections::CollectionLookup;
use super::elements::Elements;
use super::selection::ElementSelector;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::random::generator;

/// Maximum length of a reply that samples elements with replacement, in bytes.
const LONGEST_REPLY: usize = 1 << 30;

pub const OUT_OF_RANGE: CommandError = CommandError::text("ERR value is out of range");

/// A random sample, drawn with replacement, from the loaded elements of a collection.
pub struct SampleWithReplacement {
    pub count: usize,
    /// The position of each draw among the loaded elements, or `None` if the whole collection is
    /// loaded and positions are drawn on demand.
    positions: Option<Vec<usize>>,
}

impl SampleWithReplacement {
    /// Samples `count` elements from the collection at `key`. Also returns the loaded elements that
    /// the sample refers to, which are empty if the key does not exist.
    pub(super) fn sample<C: NamedCollection>(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        count: usize,
    ) -> Result<(C, SampleWithReplacement), CommandError> {
        // The reply has `count` elements, however small the collection is.
        cx.work_budget().declare_element_reads(count as u64)?;
        let all = SampleWithReplacement { count, positions: None };
        let root = match cx.collections().find_decoded::<C>(key)? {
            CollectionLookup::Missing => {
                return Ok((C::default(), SampleWithReplacement { count: 0, ..all }));
            }
            CollectionLookup::Small(stored) => return Ok((stored.value, all)),
            CollectionLookup::Large(root) => root,
        };
        let length = Elements::open::<C>(cx, root.id).len()? as usize;
        if count >= length {
            return Ok((cx.partial_collections().load_needed(root, ElementSelector::All)?, all));
        }
        // These ranks only determine which draws repeat. The elements themselves are sampled
        // separately, with the same uniform probability.
        let mut random = generator();
        let ranks: Vec<usize> = (0..count).map(|_| random.usize(..length)).collect();
        let mut different = ranks.clone();
        different.sort_unstable();
        different.dedup();
        let positions = ranks.iter().map(|rank| different.partition_point(|other| other < rank));
        let positions = Some(positions.collect());
        Ok((
            cx.partial_collections().load_needed(root, ElementSelector::Random(different.len()))?,
            SampleWithReplacement { count, positions },
        ))
    }

    /// Writes the sampled elements to the reply by calling `show` with each position. `length` is
    /// the number of loaded elements.
    ///
    /// # Errors
    /// Fails if the reply grows too long or the client disconnects.
    pub fn write_reply(
        &self,
        cx: &mut Context<'_, '_>,
        length: usize,
        reply: &mut Reply<'_>,
        mut show: impl FnMut(usize, &mut Reply<'_>),
    ) -> CommandResult {
        // A command that runs off the worker thread may find elements missing, in which case it is
        // restarted.
        let Some(last) = length.checked_sub(1) else { return Ok(()) };
        let start = reply.buffer().len();
        let mut random = generator();
        for number in 0..self.count {
            let position = match &self.positions {
                Some(positions) => positions[number].min(last),
                None => random.usize(..=last),
            };
            show(position, reply);
            cx.work_budget().check_client_alive()?;
            if reply.check_overflow() {
                break;
            }
            if reply.buffer().len() - start > LONGEST_REPLY {
                return Err(OUT_OF_RANGE);
            }
        }
        Ok(())
    }
}
