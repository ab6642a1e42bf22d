//! Preserves the replication history across a role change or a restart. As in Redis, a replica
//! relays its source's bytes under the same ID and offsets, and a newly promoted primary still
//! accepts the previous ID.
//!
//! ```text
//!                                      promotion
//!  offset           1 ─────────────────── 900 ──────────────────── 1400
//!  replication ID   the source's ID        │  a new ID
//!  backlog          the source's stream    │  this server's writes
//!
//!  Another replica of the source can resume with the source's ID from an offset up to 900.
//! ```
//!
//! If `replica-format` is `redis-6` or `redis-7`, the feed's bytes differ from the source's, so it
//! keeps a separate history.

use std::ops::Range;

use aryavarth_base::clock;
use aryavarth_keyspace::changes::backlog::Backlog;
use aryavarth_settings::ReplicaFormat;
use aryavarth_write_path::EncodedCommands;

use super::{History, ReplicationFeed};
use crate::psync::position::{OffsetAccuracy, ReplicationPosition};

/// The replication history that preceded the current one. The feed continues it under a new
/// replication ID.
pub(super) struct PreviousHistory {
    pub end: ReplicationPosition,
    resumption: ResumeMode,
}

/// How replicas that were following the previous replication history resume replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResumeMode {
    FromBacklog,
    /// Replicas resume from the change stream, which contains the previous replication history and
    /// continues to record replication data.
    FromChangeStream,
}

impl ReplicationFeed {
    /// Makes the feed forward the source's replication stream unchanged, instead of generating
    /// commands from local write batches. `position` must be the point in that stream up to which
    /// the dataset has been updated.
    pub fn begin_relay(&self, position: &ReplicationPosition) {
        let mut history = self.history.lock();
        if history.has_older_format() {
            return;
        }
        self.observed.set_replication_feed_enabled(false);
        if *position.id != history.id || position.offset != history.backlog.end_offset() {
            history.restart("the source has another history");
            history.id = position.id.to_string();
            history.skip_to(position.offset);
        }
        (history.relayed, history.stored) = (Some(position.offset), None);
        self.grown.notify_all();
    }

    /// Continues relaying under the source's new replication ID. The stream must have been relayed
    /// exactly up to `end`.
    pub fn adopt_source_id(&self, end: &ReplicationPosition, id: &str) {
        let mut history = self.history.lock();
        if history.relayed.is_some() {
            history.continue_as(id.to_owned(), end, ResumeMode::FromBacklog);
            self.grown.notify_all();
        }
    }

    /// Appends a command or transaction that occupies `offsets` in the source's stream.
    pub fn relay_command(&self, offsets: Range<u64>, encoded_command: &[u8]) {
        let mut history = self.history.lock();
        if history.relayed.is_none() {
            return;
        }
        let length = offsets.end - offsets.start;
        let is_useless = history.replicas.is_empty()
            && history.tap.is_none()
            && length > history.settings.backlog_size;
        // `encoded_command` can differ in length from what the source sent, because search index
        // commands are renamed when they are read from the source.
        if is_useless || length != encoded_command.len() as u64 {
            history.drop_replicas("a command of the source cannot be passed on");
            history.skip_to(offsets.end);
        } else {
            history.backlog.append(encoded_command);
            history.changed_until = offsets.end;
            if history.format == ReplicaFormat::Auto && sets_field_deadlines(encoded_command) {
                history.drop_replicas_without_field_deadlines();
            }
        }
        self.grown.notify_all();
    }

    /// Records that the source's stream has been applied up to `offset`.
    pub fn record_applied_offset(&self, offset: u64) {
        let mut history = self.history.lock();
        history.relayed = history.relayed.map(|_| offset);
        history.trim();
    }

    /// Stops relaying the source's replication stream and starts acting as a primary. The
    /// replication history continues from `end` under a new ID. The dataset must reflect the stream
    /// exactly up to `end`, and no write may be in flight.
    pub fn continue_as_primary(&self, end: &ReplicationPosition, resumption: ResumeMode) {
        self.begin_relay(end);
        let mut history = self.history.lock();
        if history.relayed.take().is_some() {
            let id = history.next_own_id();
            history.continue_as(id, end, resumption);
            (history.selected, history.last_followed) = (None, clock::monotonic_now());
            self.observed.set_replication_feed_enabled(true);
            self.grown.notify_all();
        }
    }

    /// Stops relaying the source's replication stream, and forces all replicas to resynchronize.
    ///
    /// The replication offset is not reset, but continues from `offset`. This matters because
    /// Sentinels compare this server's offset with the offsets of replicas that missed the
    /// failover.
    pub fn abandon_relay(&self, offset: u64) {
        let mut history = self.history.lock();
        if !self.is_enabled() {
            history.restart("the source is no longer followed");
            history.skip_to(offset);
            self.grown.notify_all();
        }
    }

    /// Returns this primary's replication position. It uses the previous replication ID if no
    /// replica has learned the current one and no data has changed since the ID changed. Must not
    /// be called while a write is in flight.
    pub fn position(&self) -> Option<ReplicationPosition> {
        let history = self.history.lock();
        let previous = history.previous.as_ref().map(|previous| &previous.end);
        let previous =
            previous.filter(|end| !history.is_id_known && history.changed_until <= end.offset);
        let own = || ReplicationPosition::new(&history.id, history.backlog.end_offset());
        self.is_enabled().then(|| previous.cloned().unwrap_or_else(own))
    }
}

impl History {
    /// Returns whether a replica with the given replication ID and offset shares this feed's
    /// history. The ID must be either the current one or, up to the offset at which it changed, the
    /// previous one.
    pub(super) fn shares_history_with(&self, id: &[u8], offset: u64) -> bool {
        let is_of_previous = |PreviousHistory { end, resumption }: &PreviousHistory| {
            *resumption == ResumeMode::FromBacklog
                && end.id.as_bytes() == id
                && offset <= end.offset
        };
        self.id.as_bytes() == id || self.previous.as_ref().is_some_and(is_of_previous)
    }

    /// Returns whether the backlog contains exactly the changes that follow a snapshot taken at
    /// `position`.
    pub(super) fn is_relaying_from(&self, position: &ReplicationPosition) -> bool {
        position.fit == OffsetAccuracy::Exact
            && *position.id == self.id
            && self.backlog.contains_offset(position.offset)
    }

    fn continue_as(&mut self, id: String, end: &ReplicationPosition, resumption: ResumeMode) {
        (self.id, self.is_id_known) = (id, false);
        self.previous = Some(PreviousHistory { end: end.clone(), resumption });
        // Disconnect the replicas so that they learn the new ID when they resume.
        self.drop_replicas("the replication id has changed");
    }

    fn skip_to(&mut self, offset: u64) {
        if let Some(tap) = &mut self.tap {
            tap.commands = Err("a command of the source cannot be passed on");
        }
        self.backlog = Backlog::starting_after(offset);
        (self.changed_until, self.joined_at, self.field_deadlines_until) = (offset, 0, 0);
    }
}

/// Returns whether any of these Redis or Valkey commands sets a hash field expiration.
fn sets_field_deadlines(packed: &[u8]) -> bool {
    let mut has_any = false;
    EncodedCommands::for_each_command(packed, |words, _| {
        has_any |= words.matches_keyword(0, "HPEXPIREAT") || words.matches_keyword(0, "HSETEX");
    });
    has_any
}
