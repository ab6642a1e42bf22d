//! Scans a server's keys page by page and reads their expiry times. `SCAN` may return a key more
//! than once, so [`SeenKeys`] is used to remove duplicates.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use aryavarth::UnixMillis;
use aryavarth::disk::{Disk, OsDisk};
use aryavarth_resp::{Command, Value, cmd};

use super::kind::ServerKind;
use super::link::{CommandAccess, ServerConnection};
use super::replies::{expect_array, expect_bytes, expect_integer};
use crate::failure::Result;

/// Number of keys per page (`COUNT`).
const PAGE: u64 = 1000;

// --- keys ---

#[derive(Clone, Debug, Default)]
pub struct KeyFilter {
    /// A glob pattern. `None` selects all keys.
    pub pattern: Option<Vec<u8>>,
}

impl KeyFilter {
    pub fn from_prefix(prefix: &[u8]) -> KeyFilter {
        if prefix.is_empty() {
            return KeyFilter::default();
        }
        let mut pattern = Vec::with_capacity(prefix.len() + 1);
        for byte in prefix {
            if b"*?[]\\^-".contains(byte) {
                pattern.push(b'\\');
            }
            pattern.push(*byte);
        }
        pattern.push(b'*');
        KeyFilter { pattern: Some(pattern) }
    }
}

/// A `SCAN` cursor that iterates over a server's keys one page at a time.
pub struct KeyScanner {
    selection: KeyFilter,
    /// The cursor of the next page. `None` after the last page.
    cursor: Option<Vec<u8>>,
    /// Whether the server supports the `STRICT` option, without which `SCAN` skips corrupt records.
    is_strict: bool,
}

impl KeyScanner {
    pub fn start(selection: KeyFilter) -> KeyScanner {
        KeyScanner { selection, cursor: Some(b"0".to_vec()), is_strict: false }
    }

    /// Fetches the next page of keys, which may be empty. Returns `None` after the last page.
    pub fn next_page(&mut self, link: &mut ServerConnection) -> Result<Option<Vec<Vec<u8>>>> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };
        if cursor == b"0" {
            self.is_strict = ServerKind::detect(link).is_some_and(|kind| kind != ServerKind::Redis);
        }
        let mut scan = cmd("SCAN").arg(cursor).arg("COUNT").number_arg(PAGE);
        if self.is_strict {
            scan = scan.arg("STRICT");
        }
        if let Some(pattern) = &self.selection.pattern {
            scan = scan.arg("MATCH").arg(pattern);
        }
        let reply = link.query(&scan, CommandAccess::Reads)?;
        let mut parts = expect_array("SCAN", reply, link.name())?.into_iter();
        let cursor = expect_bytes("SCAN", parts.next().unwrap_or_default(), link.name())?;
        let keys = expect_array("SCAN", parts.next().unwrap_or_default(), link.name())?;
        self.cursor = cursor.filter(|cursor| cursor != b"0");
        let keys =
            keys.into_iter().filter_map(|key| expect_bytes("SCAN", key, link.name()).transpose());
        keys.collect::<Result<_>>().map(Some)
    }
}

/// The set of keys encountered so far, stored as 128-bit hashes.
pub struct SeenKeys {
    hashers: [RandomState; 2],
    digests: HashSet<u128>,
}

impl SeenKeys {
    pub fn new() -> SeenKeys {
        SeenKeys { hashers: [RandomState::new(), RandomState::new()], digests: HashSet::new() }
    }

    /// Adds `key` to the set, and returns whether it was absent before.
    pub fn insert(&mut self, key: &[u8]) -> bool {
        self.digests.insert(self.digest(key))
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.digests.contains(&self.digest(key))
    }

    /// Removes `key` from the set, and returns whether it was present.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.digests.remove(&self.digest(key))
    }

    fn digest(&self, key: &[u8]) -> u128 {
        let [high, low] = self.hashers.each_ref().map(|hasher| u128::from(hasher.hash_one(key)));
        high << 64 | low
    }
}

// --- expiry ---

/// The command used to read a key's expiry from a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryCommand {
    /// `PEXPIRETIME`, which returns the absolute expiry time.
    Instants,
    /// `PTTL`, which returns the remaining time to live. Used for servers older than Redis 7.
    Remaining,
}

/// The expiry of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyExpiry {
    Ever,
    Until(UnixMillis),
    /// The key does not exist.
    Gone,
}

impl KeyExpiry {
    /// Two expiry times count as equal if they differ by less than this many milliseconds. Slack is
    /// needed because `PTTL` decreases between requests.
    const TOLERANCE: u64 = 1000;

    pub(super) fn is_close_to(self, other: KeyExpiry) -> bool {
        match (self, other) {
            (KeyExpiry::Until(at), KeyExpiry::Until(then)) => {
                at.0.abs_diff(then.0) < Self::TOLERANCE
            }
            _ => self == other,
        }
    }
}

impl ExpiryCommand {
    /// Probes the server to find out which expiry command it supports.
    pub fn detect(link: &mut ServerConnection) -> Result<ExpiryCommand> {
        let probe = ExpiryCommand::Instants.command(b"aryavarth");
        match link.try_query(&probe, CommandAccess::Reads)? {
            Value::Error(error) if error.mentions_unknown_command() => Ok(ExpiryCommand::Remaining),
            // Ignore other errors for the probe key. They will be reported if they recur for a real
            // key.
            _ => Ok(ExpiryCommand::Instants),
        }
    }

    pub fn command(self, key: &[u8]) -> Command {
        let name = match self {
            ExpiryCommand::Instants => "PEXPIRETIME",
            ExpiryCommand::Remaining => "PTTL",
        };
        cmd(name).arg(key)
    }

    /// Converts a `PEXPIRETIME` or `PTTL` reply to an absolute expiry. `request_sent_at` is the
    /// time at which the request was sent.
    pub fn parse_expiry(
        self,
        reply: &Value,
        request_sent_at: UnixMillis,
        server_name: &str,
    ) -> Result<KeyExpiry> {
        let number = expect_integer("PEXPIRETIME", reply, server_name)?;
        let Ok(milliseconds) = u64::try_from(number) else {
            return Ok(if number == -1 { KeyExpiry::Ever } else { KeyExpiry::Gone });
        };
        Ok(KeyExpiry::Until(match self {
            ExpiryCommand::Instants => UnixMillis(milliseconds),
            ExpiryCommand::Remaining => UnixMillis(request_sent_at.0.saturating_add(milliseconds)),
        }))
    }
}

pub fn now() -> UnixMillis {
    OsDisk::new().wall_clock()
}

/// Reads the next expiry reply from `link`. If `times` is `None`, no expiry was requested and
/// nothing is read.
pub fn read_expiry(
    link: &mut ServerConnection,
    times: Option<ExpiryCommand>,
    asked: UnixMillis,
) -> Result<KeyExpiry> {
    let Some(times) = times else { return Ok(KeyExpiry::Ever) };
    let reply = link.read_successful_reply(CommandAccess::Reads)?;
    times.parse_expiry(&reply, asked, link.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(prefix: &str) -> String {
        String::from_utf8(KeyFilter::from_prefix(prefix.as_bytes()).pattern.unwrap()).unwrap()
    }

    #[test]
    fn glob_characters_in_a_prefix_are_escaped() {
        assert_eq!(KeyFilter::from_prefix(b"").pattern, None);
        assert_eq!(pattern("a:"), "a:*");
        assert_eq!(pattern("a*b?c[d]e\\"), "a\\*b\\?c\\[d\\]e\\\\*");
    }

    #[test]
    fn a_key_is_new_once() {
        let mut seen = SeenKeys::new();
        assert!(seen.insert(b"a") && seen.insert(b"b") && !seen.insert(b"a"));
    }

    #[test]
    fn a_concurrently_changed_expiry_is_detected() {
        let until = |at| KeyExpiry::Until(UnixMillis(at));
        assert!(
            KeyExpiry::Ever.is_close_to(KeyExpiry::Ever) && until(5000).is_close_to(until(5001))
        );
        assert!(!KeyExpiry::Ever.is_close_to(until(5000)) && !until(5000).is_close_to(until(6000)));
    }

    #[test]
    fn expiry_is_an_instant_or_added_to_now() {
        let lasting = |times: ExpiryCommand, number| {
            times.parse_expiry(&Value::Integer(number), UnixMillis(7000), "h:1").unwrap()
        };
        assert_eq!(lasting(ExpiryCommand::Instants, -1), KeyExpiry::Ever);
        assert_eq!(lasting(ExpiryCommand::Instants, -2), KeyExpiry::Gone);
        assert_eq!(lasting(ExpiryCommand::Instants, 5), KeyExpiry::Until(UnixMillis(5)));
        assert_eq!(lasting(ExpiryCommand::Remaining, 1000), KeyExpiry::Until(UnixMillis(8000)));
    }
}
