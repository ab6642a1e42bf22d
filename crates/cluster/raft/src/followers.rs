//! What a leader knows of a follower beyond what raft-rs knows: when it has answered, and what is in
//! flight to it.

use std::time::Duration;

use aryavarth::EntryId;

use crate::protocol::{RequestNumber, Ticket, Time};

#[derive(Clone, Debug, Default)]
pub(crate) struct Follower {
    /// Answers to earlier requests are ignored: they are from another term or a removed replica.
    pub since: RequestNumber,
    added_at: Time,
    /// The last entry that it has acknowledged. Its term stays known here after a purge.
    pub matched: Option<EntryId>,
    /// The newest request that it has answered.
    pub answered: Option<RequestNumber>,
    /// When that request was sent. Its promise began no earlier.
    pub promised_at: Option<Time>,
    /// When its last answer arrived.
    pub seen_at: Option<Time>,
    /// How long its last answer to a heartbeat took.
    pub round_trip: Duration,
    /// The newest commit position that was sent to it.
    pub commit_sent: Option<EntryId>,
    /// The newest commit position that it has acknowledged.
    pub commit_known: Option<EntryId>,
    /// Requests with entries that have no answer yet.
    pub in_flight: Vec<RequestNumber>,
    /// The request that sends it a snapshot.
    pub snapshot: Option<RequestNumber>,
    /// It is sent only heartbeats until then.
    pub paused_until: Time,
    /// While requests with entries fail: when the first of them was sent, and when the last failed.
    failures: Option<(Time, Time)>,
}

impl Follower {
    pub fn new(since: RequestNumber, added_at: Time) -> Follower {
        Follower { since, added_at, ..Follower::default() }
    }

    /// The follower has renewed its promise.
    pub fn note_contact(&mut self, ticket: Ticket, now: Time) {
        let promised_at = if planted!(LeaseFromAnswer) { now } else { ticket.sent };
        self.promised_at = self.promised_at.max(Some(promised_at));
        self.answered = self.answered.max(Some(ticket.number));
        self.seen_at = Some(now);
    }

    /// The follower has accepted a [renewal](crate::Renewal). That confirms no read.
    pub fn note_renewal(&mut self, sent: Time, seen: Time, lease: Duration) {
        if sent >= self.added_at && Some(sent) > self.promised_at {
            (self.promised_at, self.seen_at) = (Some(sent), self.seen_at.max(Some(seen)));
            self.round_trip = seen.0.saturating_sub(sent.0).min(lease);
        }
    }

    /// A request with entries has reached the follower.
    pub fn note_arrival(&mut self, ticket: Ticket) {
        self.in_flight.retain(|number| *number > ticket.number);
        self.failures = None;
    }

    /// A request with entries has failed. The later ones are of no use without it.
    pub fn note_failure(&mut self, ticket: Ticket, now: Time) {
        self.in_flight.clear();
        self.failures = Some((self.failures.map_or(ticket.sent, |(first, _)| first), now));
    }

    /// The follower was unreachable. That explains the failures so far.
    pub fn forget_failures(&mut self) {
        self.failures = None;
    }

    /// Whether requests with entries have failed for at least this long.
    pub fn has_failed_for(&self, span: Duration) -> bool {
        self.failures.is_some_and(|(first, last)| last >= first + span)
    }

    /// Since when the follower has not answered, or has answered only heartbeats. `None` while its first
    /// answer is not overdue yet.
    pub fn silent_since(&self, lease: Duration, now: Time) -> Option<Time> {
        // A follower this far away could not keep a lease, and must not look fit to lead.
        let seen = if self.round_trip > lease * 3 / 4 { self.promised_at } else { self.seen_at };
        let seen = seen.or((now > self.added_at + 3 * lease).then_some(self.added_at))?;
        let failures = self.failures.filter(|_| self.has_failed_for(2 * lease));
        Some(failures.map_or(seen, |(first, _)| first.min(seen)))
    }

    pub fn was_seen_within(&self, span: Duration, now: Time) -> bool {
        self.seen_at.is_some_and(|seen| now < seen + span)
    }

    /// Whether the follower has a committed entry up to `committed` without knowing that.
    pub fn lacks_commit(&self, committed: Option<EntryId>) -> bool {
        self.commit_sent < committed.min(self.matched)
    }
}
