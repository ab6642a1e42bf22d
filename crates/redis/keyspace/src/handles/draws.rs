//! Samples random elements from a collection with replacement, so the same element may be returned
//! repeatedly.

use aryavarth_resp::Reply;
use aryavarth_types::types::Named;

use super::collections::Found;
use super::elements::Elements;
use super::selection::Needed;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::random::generator;

/// Maximum length of a reply that samples elements with replacement, in bytes.
const LONGEST_REPLY: usize = 1 << 30;

pub const OUT_OF_RANGE: CommandError = CommandError::text("ERR value is out of range");

/// A random sample, drawn with replacement, from the loaded elements of a collection.
pub struct Draws {
    pub count: usize,
    /// The position of each draw among the loaded elements, or `None` if the whole collection is
    /// loaded and positions are drawn on demand.
    positions: Option<Vec<usize>>,
}

impl Draws {
    /// Samples `count` elements from the collection at `key`. Also returns the loaded elements that
    /// the sample refers to, which are empty if the key does not exist.
    pub(super) fn of<C: Named>(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        count: usize,
    ) -> Result<(C, Draws), CommandError> {
        // The reply has `count` elements, however small the collection is.
        cx.work().expect_elements(count as u64)?;
        let all = Draws { count, positions: None };
        let root = match cx.collections().find_decoded::<C>(key)? {
            Found::Missing => return Ok((C::default(), Draws { count: 0, ..all })),
            Found::Small(stored) => return Ok((stored.value, all)),
            Found::Large(root) => root,
        };
        let length = Elements::of::<C>(cx, root.id).len()? as usize;
        if count >= length {
            return Ok((cx.selections().gather(root, Needed::All)?, all));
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
            cx.selections().gather(root, Needed::Random(different.len()))?,
            Draws { count, positions },
        ))
    }

    /// Writes the sampled elements to the reply by calling `show` with each position. `length` is
    /// the number of loaded elements.
    ///
    /// # Errors
    /// Fails if the reply grows too long or the client disconnects.
    pub fn show(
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
            cx.work().check_client()?;
            if reply.overflows() {
                break;
            }
            if reply.buffer().len() - start > LONGEST_REPLY {
                return Err(OUT_OF_RANGE);
            }
        }
        Ok(())
    }
}
