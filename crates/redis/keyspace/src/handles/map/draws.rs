//! Samples random elements from a collection with replacement, so the same element may be returned
//! repeatedly.

use aryavarth_resp::Reply;
use aryavarth_types::map::NamedCollection;

use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::map::{MapView, Sample};
use crate::random::generator;

/// Maximum length of a reply that samples elements with replacement, in bytes.
const LONGEST_REPLY: usize = 1 << 30;

pub const OUT_OF_RANGE: CommandError = CommandError::text("ERR value is out of range");

/// A random sample, drawn with replacement, from the elements of a collection.
pub struct SampleWithReplacement {
    /// Number of draws, which is 0 if the collection is empty.
    pub count: usize,
    elements: Sample,
    /// For each random draw, the index of the chosen element in `elements`. `None` if the whole
    /// collection is loaded, in which case the indexes are drawn while the reply is written.
    positions: Option<Vec<usize>>,
}

impl SampleWithReplacement {
    /// Draws `count` elements from the collection at `key`.
    pub(in crate::handles) fn draw<C: NamedCollection>(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        count: usize,
    ) -> Result<SampleWithReplacement, CommandError> {
        // The reply has `count` elements, however small the collection is.
        cx.work_budget().declare_element_reads(count as u64)?;
        let (elements, positions) = MapView::<C>::read_copying(cx, key, |view| {
            let length = view.len()?;
            if count >= length {
                return Ok((view.sample(length)?, None));
            }
            // These ranks only determine which draws repeat. The elements themselves are sampled
            // separately, with the same uniform probability.
            let mut random = generator();
            let ranks: Vec<usize> = (0..count).map(|_| random.usize(..length)).collect();
            let mut distinct = ranks.clone();
            distinct.sort_unstable();
            distinct.dedup();
            let positions = ranks.iter().map(|rank| distinct.partition_point(|other| other < rank));
            Ok((view.sample(distinct.len())?, Some(positions.collect())))
        })?;
        let count = if elements.is_empty() { 0 } else { count };
        Ok(SampleWithReplacement { count, elements, positions })
    }

    /// Writes the sample to the reply. `show` is called once per draw, and receives the loaded
    /// elements and the index of the one that was drawn.
    ///
    /// # Errors
    /// Fails if the reply grows too long or the client disconnects.
    pub fn write_reply(
        &self,
        cx: &mut Context<'_, '_>,
        reply: &mut Reply<'_>,
        mut show: impl FnMut(&Sample, usize, &mut Reply<'_>),
    ) -> CommandResult {
        // A command that runs off the worker thread may find elements missing, in which case it is
        // restarted.
        let Some(last) = self.elements.len().checked_sub(1) else { return Ok(()) };
        let start = reply.buffer().len();
        let mut random = generator();
        for number in 0..self.count {
            let position = match &self.positions {
                Some(positions) => positions[number].min(last),
                None => random.usize(..=last),
            };
            show(&self.elements, position, reply);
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
