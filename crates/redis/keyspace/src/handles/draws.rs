//! Random elements of a collection that may repeat.

use aryavarth_resp::Reply;
use aryavarth_types::types::Named;

use super::collections::Found;
use super::elements::Elements;
use super::selection::Needed;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::random::generator;

/// Maximum length of a reply in which elements repeat, in bytes.
const LONGEST_REPLY: usize = 1 << 30;

pub const OUT_OF_RANGE: CommandError = CommandError::text("ERR value is out of range");

/// Random elements of a selection. They may repeat.
pub struct Draws {
    pub count: usize,
    /// Their positions in the selection. `None` if it has all elements, of which any may follow.
    positions: Option<Vec<usize>>,
}

impl Draws {
    /// Draws `count` elements of the collection at `key`. Also returns a selection that contains
    /// them; it is empty if the key does not exist.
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
        // The ranks are only drawn to know which elements repeat. The selection has other elements,
        // which were drawn with the same chance.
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

    /// Replies with the elements. `length` is that of the selection. `show` writes the element at a
    /// position.
    ///
    /// # Errors
    /// If the reply becomes too long, or the client is gone.
    pub fn show(
        &self,
        cx: &mut Context<'_, '_>,
        length: usize,
        reply: &mut Reply<'_>,
        mut show: impl FnMut(usize, &mut Reply<'_>),
    ) -> CommandResult {
        // If the command runs on another thread, elements may be missing. Then it starts again.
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
