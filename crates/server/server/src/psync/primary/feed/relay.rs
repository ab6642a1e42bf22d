//! The feed across a change of role or a restart. As in Redis, a replica passes on the bytes of its source
//! under the same id and offsets, and a new primary still accepts the previous id.
//!
//! ```text
//!  offsets    1 ──────────────── 900 ───────────── 1400
//!  ids        of the source       │  own
//!  backlog          bytes of the source │ own changes      a sibling resumes with the old id up to 900
//!                                 promotion
//! ```
//!
//! With `replica-format` `redis-6` or `redis-7` the feed has other bytes, so it keeps a history of its own.

use std::ops::Range;

use aryavarth_base::clock;
use aryavarth_keyspace::changes::backlog::Backlog;
use aryavarth_settings::ReplicaFormat;
use aryavarth_write_path::Commands;

use super::{Feed, History};
use crate::psync::position::{Fit, Position};

/// A history that the feed continues under another id.
pub(super) struct Previous {
    pub end: Position,
    resumption: Resumption,
}

/// How the replicas of a previous history resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resumption {
    FromBacklog,
    /// The change stream has that history, and goes on storing it.
    FromChangeStream,
}

impl Feed {
    /// Stops to describe batches: the bytes of a source follow. The data must be at `position`.
    pub fn relay(&self, position: &Position) {
        let mut history = self.history.lock();
        if history.has_older_format() {
            return;
        }
        self.observed.switch_feed(false);
        if *position.id != history.id || position.offset != history.backlog.end() {
            history.restart("the source has another history");
            history.id = position.id.to_string();
            history.skip_to(position.offset);
        }
        (history.relayed, history.stored) = (Some(position.offset), None);
        self.grown.notify_all();
    }

    /// Goes on with the new id of the source. The relay must be at `end`.
    pub fn rename(&self, end: &Position, id: &str) {
        let mut history = self.history.lock();
        if history.relayed.is_some() {
            history.continue_as(id.to_owned(), end, Resumption::FromBacklog);
            self.grown.notify_all();
        }
    }

    /// Adds a command or a transaction of the source, which has these offsets there.
    pub fn pass_on(&self, offsets: Range<u64>, packed: &[u8]) {
        let mut history = self.history.lock();
        if history.relayed.is_none() {
            return;
        }
        let length = offsets.end - offsets.start;
        let is_useless = history.replicas.is_empty()
            && history.tap.is_none()
            && length > history.settings.backlog_size;
        // The reader renames the commands for search indexes.
        if is_useless || length != packed.len() as u64 {
            history.drop_replicas("a command of the source cannot be passed on");
            history.skip_to(offsets.end);
        } else {
            history.backlog.append(packed);
            history.changed_until = offsets.end;
            if history.format == ReplicaFormat::Auto && sets_field_deadlines(packed) {
                history.drop_replicas_without_field_deadlines();
            }
        }
        self.grown.notify_all();
    }

    /// Records that the data has the bytes of the source up to `offset`.
    pub fn note_relayed(&self, offset: u64) {
        let mut history = self.history.lock();
        history.relayed = history.relayed.map(|_| offset);
        history.trim();
    }

    /// Continues the history that ends at `end` under an own id, and describes all later batches. The data
    /// must be at `end`, and no write in flight.
    pub fn succeed(&self, end: &Position, resumption: Resumption) {
        self.relay(end);
        let mut history = self.history.lock();
        if history.relayed.take().is_some() {
            let id = history.next_own_id();
            history.continue_as(id, end, resumption);
            (history.selected, history.last_followed) = (None, clock::monotonic());
            self.observed.switch_feed(true);
            self.grown.notify_all();
        }
    }

    /// Ends a relay that no replica can continue. Later offsets follow `offset`: Sentinels compare them with
    /// those of replicas that have missed the failover.
    pub fn abandon_relay(&self, offset: u64) {
        let mut history = self.history.lock();
        if !self.is_on() {
            history.restart("the source is no longer followed");
            history.skip_to(offset);
            self.grown.notify_all();
        }
    }

    /// The position of a primary that the most other servers know. No write may be in flight.
    pub fn position(&self) -> Option<Position> {
        let history = self.history.lock();
        let previous = history.previous.as_ref().map(|previous| &previous.end);
        let previous =
            previous.filter(|end| !history.is_id_known && history.changed_until <= end.offset);
        let own = || Position::new(&history.id, history.backlog.end());
        self.is_on().then(|| previous.cloned().unwrap_or_else(own))
    }
}

impl History {
    /// Whether the bytes up to `offset` are those of the history with this id.
    pub(super) fn includes(&self, id: &[u8], offset: u64) -> bool {
        let is_of_previous = |Previous { end, resumption }: &Previous| {
            *resumption == Resumption::FromBacklog
                && end.id.as_bytes() == id
                && offset <= end.offset
        };
        self.id.as_bytes() == id || self.previous.as_ref().is_some_and(is_of_previous)
    }

    /// Whether the backlog has exactly what a snapshot at this position lacks.
    pub(super) fn relays_from(&self, position: &Position) -> bool {
        position.fit == Fit::Exact && *position.id == self.id && self.backlog.has(position.offset)
    }

    fn continue_as(&mut self, id: String, end: &Position, resumption: Resumption) {
        (self.id, self.is_id_known) = (id, false);
        self.previous = Some(Previous { end: end.clone(), resumption });
        // They learn the new id when they resume.
        self.drop_replicas("the replication id has changed");
    }

    fn skip_to(&mut self, offset: u64) {
        if let Some(tap) = &mut self.tap {
            tap.commands = Err("a command of the source cannot be passed on");
        }
        self.backlog = Backlog::after(offset);
        (self.changed_until, self.joined_at, self.field_deadlines_until) = (offset, 0, 0);
    }
}

/// Whether commands of Redis or Valkey have a deadline of a hash field.
fn sets_field_deadlines(packed: &[u8]) -> bool {
    let mut has_any = false;
    Commands::each(packed, |words, _| {
        has_any |= words.is(0, "HPEXPIREAT") || words.is(0, "HSETEX");
    });
    has_any
}
