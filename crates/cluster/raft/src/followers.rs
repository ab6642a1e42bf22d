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
    /// The time at which the leader sent the latest request that the follower has acknowledged. The
    /// lease that the follower granted started no earlier than this.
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
    /// The start and end of the current run of failed append requests. The start is when the first
    /// of them was sent, and the end is when the last one failed.
    failures: Option<(Time, Time)>,
}

impl Follower {
    pub fn new(first_request: RequestNumber, added_at: Time) -> Follower {
        Follower { since: first_request, added_at, ..Follower::default() }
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
    pub fn record_renewal(&mut self, sent_at: Time, seen_at: Time, lease: Duration) {
        if sent_at >= self.added_at && Some(sent_at) > self.promised_at {
            (self.promised_at, self.seen_at) = (Some(sent_at), self.seen_at.max(Some(seen_at)));
            self.round_trip = seen_at.0.saturating_sub(sent_at.0).min(lease);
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

    /// Returns whether append requests have been failing for at least `duration`.
    pub fn has_been_failing_for(&self, duration: Duration) -> bool {
        self.failures.is_some_and(|(first, last)| last >= first + duration)
    }

    /// Returns the time since which the follower has not responded, or has responded only to
    /// heartbeats. Returns `None` if its first response is not yet overdue.
    pub fn unresponsive_since(&self, lease: Duration, now: Time) -> Option<Time> {
        // A follower whose round trip takes most of the lease duration could not maintain a lease
        // as leader, so it must not appear healthy enough to lead.
        let seen = if self.round_trip > lease * 3 / 4 { self.promised_at } else { self.seen_at };
        let seen = seen.or((now > self.added_at + 3 * lease).then_some(self.added_at))?;
        let failures = self.failures.filter(|_| self.has_been_failing_for(2 * lease));
        Some(failures.map_or(seen, |(first, _)| first.min(seen)))
    }

    pub fn was_seen_within(&self, duration: Duration, now: Time) -> bool {
        self.seen_at.is_some_and(|seen| now < seen + duration)
    }

    /// Returns whether the follower has committed entries in its log without having been told that
    /// they are committed. `committed` is the leader's commit position.
    pub fn needs_commit_update(&self, committed: Option<EntryId>) -> bool {
        self.commit_sent < committed.min(self.matched)
    }
}
