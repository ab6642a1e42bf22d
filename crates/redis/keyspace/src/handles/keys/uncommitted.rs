//! Determines how keyspace-wide commands, such as `KEYS`, see uncommitted writes.
//!
//! ```text
//!  the command                        what it reads
//!  sees committed writes only         the store
//!  sees all writes, not in MULTI      the store, after waiting for earlier writes to commit
//!  runs in a transaction              the store, overlaid with its own queue's uncommitted writes
//!                                     (a transaction can neither wait nor lock other queues)
//! ```

use std::collections::HashMap;

use crate::Data;
use aryavarth::{UnixMillis, WriteEffect};
use aryavarth_types::types::ValueType;
use aryavarth_write_path::BatchId;

use crate::Context;
use crate::error::CommandResult;
use crate::handles::context::CommandMode;

/// The state that a key will have once its uncommitted writes are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UncommittedKeyState {
    /// The key has a value, possibly with an expiration time.
    Set {
        value_type: Option<ValueType>,
        expires_at: Option<UnixMillis>,
    },
    Removed,
}

impl UncommittedKeyState {
    fn of(effect: WriteEffect<'_>) -> UncommittedKeyState {
        match effect {
            WriteEffect::Set { value, tag, expires_at } => UncommittedKeyState::Set {
                value_type: ValueType::from_record(tag, value),
                expires_at,
            },
            WriteEffect::Remove => UncommittedKeyState::Removed,
        }
    }

    fn exists(self, now: UnixMillis) -> bool {
        matches!(self, UncommittedKeyState::Set { expires_at, .. } if expires_at.is_none_or(|at| at > now))
    }
}

/// The uncommitted writes that a keyspace-wide command must wait for or overlay on the store. It
/// can be sent to another thread.
#[derive(Debug, Default)]
pub(crate) struct UncommittedView {
    /// The batches to wait for, at most one for each queue.
    after: Vec<BatchId>,
    uncommitted: HashMap<Vec<u8>, UncommittedKeyState>,
}

impl UncommittedView {
    /// Captures the uncommitted writes that the command must see. In a transaction, the command's
    /// reply is then held back until those writes commit.
    pub fn capture(cx: &mut Context<'_, '_>) -> UncommittedView {
        let mut view = UncommittedView::default();
        match cx.mode {
            _ if !cx.sees_uncommitted_writes() => {}
            CommandMode::Single => view.after = cx.propose_open_batches(),
            CommandMode::Transaction => cx.for_each_uncommitted_write(|operation| {
                let fate = UncommittedKeyState::of(operation.effect);
                match view.uncommitted.get_mut(operation.key) {
                    Some(older) => *older = fate,
                    None => _ = view.uncommitted.insert(operation.key.to_vec(), fate),
                }
            }),
        }
        view
    }

    /// Returns whether there are no uncommitted writes to overlay on the store.
    pub(crate) fn is_overlay_empty(&self) -> bool {
        self.uncommitted.is_empty()
    }

    /// Returns whether the caller must first wait for earlier batches to commit. Such a wait is not
    /// allowed on a worker thread.
    pub(crate) fn must_wait_for_commit(&self) -> bool {
        !self.after.is_empty()
    }

    /// Waits until the store contains all earlier writes.
    ///
    /// # Errors
    /// Fails if they do not complete in time.
    pub fn await_commit(&self, data: &Data) -> CommandResult {
        data.await_batches(&self.after)
    }

    /// Returns whether `key` exists after the uncommitted writes, or `None` if none of them affects
    /// it.
    pub fn exists_in_overlay(&self, key: &[u8], now: UnixMillis) -> Option<bool> {
        if self.uncommitted.is_empty() {
            return None;
        }
        self.uncommitted.get(key).map(|fate| fate.exists(now))
    }

    /// Iterates over the unexpired keys that uncommitted writes have set.
    pub fn uncommitted_keys(&self, now: UnixMillis) -> impl Iterator<Item = &[u8]> {
        self.keys_with_types(now).map(|(key, _)| key)
    }

    /// Iterates over the unexpired keys that uncommitted writes have set, with their value types.
    pub(crate) fn keys_with_types(
        &self,
        now: UnixMillis,
    ) -> impl Iterator<Item = (&[u8], Option<ValueType>)> {
        let found = self.uncommitted.iter();
        found.filter_map(move |(key, fate)| match fate {
            UncommittedKeyState::Set { value_type, .. } if fate.exists(now) => {
                Some((key.as_slice(), *value_type))
            }
            _ => None,
        })
    }
}
