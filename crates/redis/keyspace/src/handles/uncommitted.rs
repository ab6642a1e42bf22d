//! Determines how keyspace-wide commands, such as `KEYS`, see uncommitted writes.
//!
//! ```text
//!  sees committed writes only         the store
//!  sees all writes, not in MULTI      the store, after earlier writes have been committed
//!  in a transaction                   the store, with the uncommitted effects of its queue on top: it
//!                                     must not wait, nor release its queue to lock others
//! ```

use std::collections::HashMap;

use crate::Data;
use aryavarth::{Effect, UnixMillis};
use aryavarth_types::types::ValueType;
use aryavarth_write_path::BatchId;

use super::context::Mode;
use crate::Context;
use crate::error::CommandResult;

/// The state of a key after its uncommitted writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The key has a value, possibly with an expiration time.
    Set {
        value_type: Option<ValueType>,
        expires_at: Option<UnixMillis>,
    },
    Removed,
}

impl Fate {
    fn of(effect: Effect<'_>) -> Fate {
        match effect {
            Effect::Set { value, tag, expires_at } => {
                Fate::Set { value_type: ValueType::of(tag, value), expires_at }
            }
            Effect::Remove => Fate::Removed,
        }
    }

    fn exists(self, now: UnixMillis) -> bool {
        matches!(self, Fate::Set { expires_at, .. } if expires_at.is_none_or(|at| at > now))
    }
}

/// The uncommitted writes that a keyspace-wide command must wait for or overlay on the store. It
/// can be sent to another thread.
#[derive(Debug, Default)]
pub(crate) struct View {
    /// The batches to wait for, at most one for each queue.
    after: Vec<BatchId>,
    uncommitted: HashMap<Vec<u8>, Fate>,
}

impl View {
    /// Captures the uncommitted writes that the command must see. In a transaction, the reply is
    /// then held until they commit.
    pub fn of(cx: &mut Context<'_, '_>) -> View {
        let mut view = View::default();
        match cx.mode {
            _ if !cx.sees_uncommitted() => {}
            Mode::Single => view.after = cx.propose_gathered(),
            Mode::Transaction => cx.each_uncommitted(|operation| {
                let fate = Fate::of(operation.effect);
                match view.uncommitted.get_mut(operation.key) {
                    Some(older) => *older = fate,
                    None => _ = view.uncommitted.insert(operation.key.to_vec(), fate),
                }
            }),
        }
        view
    }

    /// Returns whether there are no uncommitted writes to overlay on the store.
    pub(crate) fn is_bare(&self) -> bool {
        self.uncommitted.is_empty()
    }

    /// Returns whether the caller must first wait for earlier batches, which a worker thread must
    /// not do.
    pub(crate) fn has_to_wait(&self) -> bool {
        !self.after.is_empty()
    }

    /// Waits until the store contains all earlier writes.
    ///
    /// # Errors
    /// Fails if they do not complete in time.
    pub fn await_commit(&self, data: &Data) -> CommandResult {
        data.await_all(&self.after)
    }

    /// Returns whether `key` exists after the uncommitted writes, or `None` if none of them affects
    /// it.
    pub fn fate(&self, key: &[u8], now: UnixMillis) -> Option<bool> {
        if self.uncommitted.is_empty() {
            return None;
        }
        self.uncommitted.get(key).map(|fate| fate.exists(now))
    }

    /// Iterates over the unexpired keys that uncommitted writes have set.
    pub fn uncommitted(&self, now: UnixMillis) -> impl Iterator<Item = &[u8]> {
        self.typed(now).map(|(key, _)| key)
    }

    /// Iterates over the unexpired keys that uncommitted writes have set, with their value types.
    pub(crate) fn typed(
        &self,
        now: UnixMillis,
    ) -> impl Iterator<Item = (&[u8], Option<ValueType>)> {
        let found = self.uncommitted.iter();
        found.filter_map(move |(key, fate)| match fate {
            Fate::Set { value_type, .. } if fate.exists(now) => Some((key.as_slice(), *value_type)),
            _ => None,
        })
    }
}
