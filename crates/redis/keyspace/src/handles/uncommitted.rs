//! How commands on all keys see uncommitted writes.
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

/// The state of a key after uncommitted effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It has a value, which may expire.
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

/// The keys as one command sees them. A job can take it to another thread.
#[derive(Debug, Default)]
pub(crate) struct View {
    /// The batches to wait for, at most one for each queue.
    after: Vec<BatchId>,
    uncommitted: HashMap<Vec<u8>, Fate>,
}

impl View {
    /// In a transaction, the reply then depends on the uncommitted effects.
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

    /// Whether there are no uncommitted effects on top of the store.
    pub(crate) fn is_bare(&self) -> bool {
        self.uncommitted.is_empty()
    }

    /// Whether the caller must wait first, which a worker must not do.
    pub(crate) fn has_to_wait(&self) -> bool {
        !self.after.is_empty()
    }

    /// Waits until the store contains all earlier writes.
    ///
    /// # Errors
    /// If that takes too long.
    pub fn await_commit(&self, data: &Data) -> CommandResult {
        data.await_all(&self.after)
    }

    /// Whether `key` exists after uncommitted effects; `None` if there are none on it.
    pub fn fate(&self, key: &[u8], now: UnixMillis) -> Option<bool> {
        if self.uncommitted.is_empty() {
            return None;
        }
        self.uncommitted.get(key).map(|fate| fate.exists(now))
    }

    /// The keys that exist because of uncommitted effects.
    pub fn uncommitted(&self, now: UnixMillis) -> impl Iterator<Item = &[u8]> {
        self.typed(now).map(|(key, _)| key)
    }

    /// The same keys with the types of their values.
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
