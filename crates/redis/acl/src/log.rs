//! The log of recently denied requests that `ACL LOG` returns, newest first.
//!
//! Similar denials within a minute are merged into one entry with a count. Only the ten newest
//! entries are considered for merging.

use std::collections::{BTreeMap, VecDeque};

use aryavarth::UnixMillis;

/// Number of entries that are kept by default.
pub const DEFAULT_CAPACITY: usize = 128;
const MERGE_CANDIDATES: usize = 10;
/// Length in bytes to which usernames and object names are truncated in the log.
const LONGEST_NAME: usize = 1024;
/// Length in bytes to which a client's `CLIENT LIST` line is truncated. It leaves room for a client
/// with long names.
const LONGEST_CLIENT_INFO: usize = 4096;
const GROUPING_MILLIS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DenialReason {
    /// The command is not allowed.
    Command,
    /// A key is not allowed.
    Key,
    /// A channel is not allowed.
    Channel,
    /// A database is not allowed.
    Database,
    /// The username or password is wrong.
    Auth,
}

impl DenialReason {
    /// Returns the name of this reason in `ACL LOG` replies.
    pub const fn name(self) -> &'static str {
        match self {
            DenialReason::Command => "command",
            DenialReason::Key => "key",
            DenialReason::Channel => "channel",
            DenialReason::Database => "database",
            DenialReason::Auth => "auth",
        }
    }
}

/// Whether a denied command was sent directly, in a transaction or from a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogContext {
    TopLevel,
    Multi,
    /// The command was called from a script.
    Lua,
}

impl LogContext {
    /// Returns the name of this context in `ACL LOG` replies.
    pub const fn name(self) -> &'static str {
        match self {
            LogContext::TopLevel => "toplevel",
            LogContext::Multi => "multi",
            LogContext::Lua => "lua",
        }
    }
}

/// A denied request, or a failed login.
#[derive(Clone, Debug)]
pub struct LogEvent<'a> {
    pub reason: DenialReason,
    pub context: LogContext,
    /// The denied key, channel or full command name. For a failed login, this is the command name
    /// as the client sent it.
    pub object: &'a [u8],
    /// The user, or the name given in a failed login.
    pub username: &'a [u8],
    /// The client's description in `CLIENT LIST` format.
    pub client_info: &'a [u8],
}

#[derive(Clone, Debug)]
pub struct LogEntry {
    /// Number of similar denials merged into this entry.
    pub count: u64,
    pub reason: DenialReason,
    pub context: LogContext,
    pub object: Box<[u8]>,
    pub username: Box<[u8]>,
    /// The `CLIENT LIST` line of the client that was denied most recently.
    pub client_info: Box<[u8]>,
    /// The entry's sequence number, starting at 0.
    pub id: u64,
    /// Timestamp of the first denial in this entry.
    pub created: UnixMillis,
    /// Timestamp of the most recent denial in this entry.
    pub updated: UnixMillis,
}

impl LogEntry {
    /// Returns the number of seconds since the entry's most recent denial.
    pub fn age_seconds(&self, now: UnixMillis) -> f64 {
        now.0.saturating_sub(self.updated.0) as f64 / 1000.0
    }

    fn is_like(&self, event: &LogEvent<'_>, now: UnixMillis) -> bool {
        self.reason == event.reason
            && self.context == event.context
            && self.updated.0.abs_diff(now.0) <= GROUPING_MILLIS
            && *self.object == *event.object
            && *self.username == *event.username
    }
}

#[derive(Debug)]
pub struct AclLog {
    /// The log entries, newest first.
    entries: VecDeque<LogEntry>,
    capacity: usize,
    next_id: u64,
    /// The number of denials for each [`DenialReason`], including those whose entries are gone.
    totals: BTreeMap<DenialReason, u64>,
}

impl AclLog {
    pub fn new(capacity: usize) -> AclLog {
        AclLog { entries: VecDeque::new(), capacity, next_id: 0, totals: BTreeMap::new() }
    }

    pub fn record(&mut self, event: &LogEvent<'_>, now: UnixMillis) {
        *self.totals.entry(event.reason).or_default() += 1;
        let event = &LogEvent {
            object: truncate_name(event.object),
            username: truncate_name(event.username),
            client_info: &event.client_info[..event.client_info.len().min(LONGEST_CLIENT_INFO)],
            ..*event
        };
        let mut newest = self.entries.iter().take(MERGE_CANDIDATES);
        let known = newest.position(|entry| entry.is_like(event, now));
        let entry = match known.and_then(|position| self.entries.remove(position)) {
            Some(mut entry) => {
                entry.count += 1;
                entry.updated = now;
                entry.client_info = event.client_info.into();
                entry
            }
            None => self.new_entry(event, now),
        };
        self.entries.push_front(entry);
        self.entries.truncate(self.capacity);
    }

    fn new_entry(&mut self, event: &LogEvent<'_>, now: UnixMillis) -> LogEntry {
        let id = self.next_id;
        self.next_id += 1;
        LogEntry {
            count: 1,
            reason: event.reason,
            context: event.context,
            object: event.object.into(),
            username: event.username.into(),
            client_info: event.client_info.into(),
            id,
            created: now,
            updated: now,
        }
    }

    /// Returns the log entries, newest first.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &LogEntry> {
        self.entries.iter()
    }

    /// Removes all entries, without resetting the sequence of entry ids.
    pub fn reset(&mut self) {
        self.entries.clear();
    }

    /// Returns the number of denials for `reason` since the last
    /// [`reset_totals`](AclLog::reset_totals).
    pub fn denial_count(&self, reason: DenialReason) -> u64 {
        self.totals.get(&reason).copied().unwrap_or(0)
    }

    pub fn reset_totals(&mut self) {
        self.totals.clear();
    }

    pub fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity;
        self.entries.truncate(capacity);
    }
}

/// Truncates a name for the log, because a client may send a very long one.
fn truncate_name(name: &[u8]) -> &[u8] {
    &name[..name.len().min(LONGEST_NAME)]
}

impl Default for AclLog {
    fn default() -> AclLog {
        AclLog::new(DEFAULT_CAPACITY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event<'a>(reason: DenialReason, object: &'a str, client: &'a str) -> LogEvent<'a> {
        LogEvent {
            reason,
            context: LogContext::TopLevel,
            object: object.as_bytes(),
            username: b"alice",
            client_info: client.as_bytes(),
        }
    }

    #[test]
    fn similar_denials_within_a_minute_are_merged() {
        let mut log = AclLog::default();
        log.record(&event(DenialReason::Key, "k", "id=1"), UnixMillis(1_000));
        log.record(&event(DenialReason::Command, "get", "id=1"), UnixMillis(2_000));
        log.record(&event(DenialReason::Key, "k", "id=2"), UnixMillis(61_000));
        let seen: Vec<_> = log.entries().map(|entry| (entry.id, entry.count)).collect();
        assert_eq!(seen, [(0, 2), (1, 1)]);
        let newest = log.entries().next().unwrap();
        assert_eq!((newest.created.0, newest.updated.0), (1_000, 61_000));
        assert_eq!(&*newest.client_info, b"id=2");
        assert_eq!(newest.age_seconds(UnixMillis(62_500)), 1.5);
        log.record(&event(DenialReason::Key, "k", "id=2"), UnixMillis(121_001));
        assert_eq!(log.entries().next().unwrap().id, 2);
    }

    #[test]
    fn only_the_ten_newest_entries_can_be_merged() {
        let mut log = AclLog::default();
        for number in 0..11 {
            log.record(&event(DenialReason::Key, &number.to_string(), ""), UnixMillis(0));
        }
        log.record(&event(DenialReason::Key, "0", ""), UnixMillis(0));
        assert_eq!(log.entries().len(), 12);
        log.record(&event(DenialReason::Key, "10", ""), UnixMillis(0));
        assert_eq!(log.entries().len(), 12);
    }

    #[test]
    fn old_entries_are_evicted() {
        let mut log = AclLog::new(2);
        for object in ["a", "b", "c"] {
            log.record(&event(DenialReason::Auth, object, ""), UnixMillis(0));
        }
        let objects: Vec<_> = log.entries().map(|entry| entry.object.to_vec()).collect();
        assert_eq!(objects, [b"c", b"b"]);
        log.reset();
        log.record(&event(DenialReason::Auth, "a", ""), UnixMillis(0));
        assert_eq!(log.entries().next().unwrap().id, 3);
    }
}
