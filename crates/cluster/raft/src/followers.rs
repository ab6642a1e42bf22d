//! Per-follower state that the leader tracks in addition to raft-rs: response times and in-flight
//! requests.

use std::time::Duration;

use aryavarth::EntryId;

use crate::protocol::{RequestNumber, RequestTicket, Time};

#[derive(Clone, Debug, Default)]
pub(crate) struct Follower {
    /// The number of the first request sent to this follower. Responses to earlier requests are
    /// ignored, because they belong to a previous term or to a replica that has since been removed.
    pub since: RequestNumber,
    added_at: Time,
    /// The last entry that the follower has acknowledged. The full id is kept so that its term is
    /// still known after the log is purged.
    pub matched: Option<EntryId>,
    /// The most recent request to which the follower has responded.
    pub answered: Option<RequestNumber>,
    /// The send time of the most recent acknowledged request, which is a lower bound for the start
    /// of the lease that the follower granted.
    pub promised_at: Option<Time>,
    /// The time at which the follower's last response arrived.
    pub seen_at: Option<Time>,
    /// Round-trip time of the last heartbeat that the follower acknowledged.
    pub round_trip: Duration,
    /// The most recent commit position sent to the follower.
    pub commit_sent: Option<EntryId>,
    /// The highest commit position that the follower has acknowledged.
    pub commit_known: Option<EntryId>,
    /// Append requests that are still waiting for a response.
    pub in_flight: Vec<RequestNumber>,
    /// The in-flight snapshot request to the follower, if any.
    pub snapshot: Option<RequestNumber>,
    /// The time until which replication is paused and the follower receives only heartbeats.
    pub paused_until: Time,
    /// The current streak of failed append requests, as the time at which the first was sent and
    /// the time at which the last failed.
    failures: Option<(Time, Time)>,
}

impl Follower {
    pub fn new(since: RequestNumber, added_at: Time) -> Follower {
        Follower { since, added_at, ..Follower::default() }
    }

    /// Records a response from the follower, which renews the lease that it grants to the leader.
    pub fn record_contact(&mut self, ticket: RequestTicket, now: Time) {
        let promised_at = if planted!(LeaseFromAnswer) { now } else { ticket.sent };
        self.promised_at = self.promised_at.max(Some(promised_at));
        self.answered = self.answered.max(Some(ticket.number));
        self.seen_at = Some(now);
    }

    /// Records that the follower accepted an idle [renewal](crate::LeaseRenewal). Unlike a
    /// heartbeat response, this does not confirm pending reads.
    pub fn record_renewal(&mut self, sent: Time, seen: Time, lease: Duration) {
        if sent >= self.added_at && Some(sent) > self.promised_at {
            (self.promised_at, self.seen_at) = (Some(sent), self.seen_at.max(Some(seen)));
            self.round_trip = seen.0.saturating_sub(sent.0).min(lease);
        }
    }

    /// Records that an append request has reached the follower.
    pub fn record_append_delivered(&mut self, ticket: RequestTicket) {
        self.in_flight.retain(|number| *number > ticket.number);
        self.failures = None;
    }

    /// Records that an append request has failed. Later in-flight requests depend on it, so they
    /// are discarded too.
    pub fn record_append_failure(&mut self, ticket: RequestTicket, now: Time) {
        self.in_flight.clear();
        self.failures = Some((self.failures.map_or(ticket.sent, |(first, _)| first), now));
    }

    /// Clears the streak of failed appends when it has another explanation, such as the follower
    /// having been unreachable.
    pub fn reset_failures(&mut self) {
        self.failures = None;
    }

    /// Returns whether append requests have been failing for at least `span`.
    pub fn has_been_failing_for(&self, span: Duration) -> bool {
        self.failures.is_some_and(|(first, last)| last >= first + span)
    }

    /// Returns the time since which the follower has not responded, or has responded only to
    /// heartbeats. Returns `None` if its first response is not yet overdue.
    pub fn unresponsive_since(&self, lease: Duration, now: Time) -> Option<Time> {
        // A follower with such high latency could not maintain a lease, so it must not appear
        // healthy enough to lead.
        let seen = if self.round_trip > lease * 3 / 4 { self.promised_at } else { self.seen_at };
        let seen = seen.or((now > self.added_at + 3 * lease).then_some(self.added_at))?;
        let failures = self.failures.filter(|_| self.has_been_failing_for(2 * lease));
        Some(failures.map_or(seen, |(first, _)| first.min(seen)))
    }

    pub fn was_seen_within(&self, span: Duration, now: Time) -> bool {
        self.seen_at.is_some_and(|seen| now < seen + span)
    }

    /// Returns whether the follower stores an entry up to `committed` that it has not yet been told
    /// is committed.
    pub fn needs_commit_update(&self, committed: Option<EntryId>) -> bool {
        self.commit_sent < committed.min(self.matched)
    }
}
