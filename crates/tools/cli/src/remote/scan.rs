//! Scans a server's keys page by page and reads their expiry times. `SCAN` may return a key more
//! than once, so [`Seen`] is used to remove duplicates.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use aryavarth::UnixMillis;
use aryavarth::disk::{Disk, OsDisk};
use aryavarth_resp::{Command, Value, cmd};

use super::kind::ServerKind;
use super::link::{Effect, Link};
use super::replies::{bytes, elements, integer};
use crate::failure::Result;

/// Number of keys per page (`COUNT`).
const PAGE: u64 = 1000;

// --- keys ---

#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// A glob pattern. `None` selects all keys.
    pub pattern: Option<Vec<u8>>,
}

impl Selection {
    pub fn of_prefix(prefix: &[u8]) -> Selection {
        if prefix.is_empty() {
            return Selection::default();
        }
        let mut pattern = Vec::with_capacity(prefix.len() + 1);
        for byte in prefix {
            if b"*?[]\\^-".contains(byte) {
                pattern.push(b'\\');
            }
            pattern.push(*byte);
        }
        pattern.push(b'*');
        Selection { pattern: Some(pattern) }
    }
}

/// A `SCAN` cursor that iterates over a server's keys one page at a time.
pub struct Pages {
    selection: Selection,
    /// The cursor of the next page. `None` after the last page.
    cursor: Option<Vec<u8>>,
    /// Whether the server supports the `STRICT` option, without which `SCAN` skips corrupt records.
    is_strict: bool,
}

impl Pages {
    pub fn of(selection: Selection) -> Pages {
        Pages { selection, cursor: Some(b"0".to_vec()), is_strict: false }
    }

    /// Fetches the next page of keys, which may be empty. Returns `None` after the last page.
    pub fn next(&mut self, link: &mut Link) -> Result<Option<Vec<Vec<u8>>>> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };
        if cursor == b"0" {
            self.is_strict = ServerKind::ask(link).is_some_and(|kind| kind != ServerKind::Redis);
        }
        let mut scan = cmd("SCAN").arg(cursor).arg("COUNT").number(PAGE);
        if self.is_strict {
            scan = scan.arg("STRICT");
        }
        if let Some(pattern) = &self.selection.pattern {
            scan = scan.arg("MATCH").arg(pattern);
        }
        let reply = link.ask(&scan, Effect::Reads)?;
        let mut parts = elements("SCAN", reply, link.name())?.into_iter();
        let cursor = bytes("SCAN", parts.next().unwrap_or_default(), link.name())?;
        let keys = elements("SCAN", parts.next().unwrap_or_default(), link.name())?;
        self.cursor = cursor.filter(|cursor| cursor != b"0");
        let keys = keys.into_iter().filter_map(|key| bytes("SCAN", key, link.name()).transpose());
        keys.collect::<Result<_>>().map(Some)
    }
}

/// The set of keys encountered so far, stored as 128-bit hashes.
pub struct Seen {
    hashers: [RandomState; 2],
    digests: HashSet<u128>,
}

impl Seen {
    pub fn new() -> Seen {
        Seen { hashers: [RandomState::new(), RandomState::new()], digests: HashSet::new() }
    }

    /// Adds `key` to the set, and returns whether it was absent before.
    pub fn is_new(&mut self, key: &[u8]) -> bool {
        self.digests.insert(self.digest(key))
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.digests.contains(&self.digest(key))
    }

    /// Removes `key` from the set, and returns whether it was present.
    pub fn forget(&mut self, key: &[u8]) -> bool {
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
pub enum Times {
    /// `PEXPIRETIME`, which returns the absolute expiry time.
    Instants,
    /// `PTTL`, which returns the remaining time to live. Used for servers older than Redis 7.
    Remaining,
}

/// The expiry of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasting {
    Ever,
    Until(UnixMillis),
    /// The key does not exist.
    Gone,
}

impl Lasting {
    /// Two expiry times count as equal if they differ by less than this many milliseconds. Slack is
    /// needed because `PTTL` decreases between requests.
    const TOLERANCE: u64 = 1000;

    pub(super) fn is_as(self, other: Lasting) -> bool {
        match (self, other) {
            (Lasting::Until(at), Lasting::Until(then)) => at.0.abs_diff(then.0) < Self::TOLERANCE,
            _ => self == other,
        }
    }
}

impl Times {
    /// Probes the server to find out which expiry command it supports.
    pub fn of(link: &mut Link) -> Result<Times> {
        let probe = Times::Instants.command(b"aryavarth");
        match link.try_ask(&probe, Effect::Reads)? {
            Value::Error(error) if error.mentions_unknown_command() => Ok(Times::Remaining),
            // Ignore other errors for the probe key. They will be reported if they recur for a real
            // key.
            _ => Ok(Times::Instants),
        }
    }

    pub fn command(self, key: &[u8]) -> Command {
        let name = match self {
            Times::Instants => "PEXPIRETIME",
            Times::Remaining => "PTTL",
        };
        cmd(name).arg(key)
    }

    /// Converts a `PEXPIRETIME` or `PTTL` reply to an absolute expiry. `asked` is the time at which
    /// the request was sent.
    pub fn lasting(self, reply: &Value, asked: UnixMillis, name: &str) -> Result<Lasting> {
        let number = integer("PEXPIRETIME", reply, name)?;
        let Ok(milliseconds) = u64::try_from(number) else {
            return Ok(if number == -1 { Lasting::Ever } else { Lasting::Gone });
        };
        Ok(Lasting::Until(match self {
            Times::Instants => UnixMillis(milliseconds),
            Times::Remaining => UnixMillis(asked.0.saturating_add(milliseconds)),
        }))
    }
}

pub fn now() -> UnixMillis {
    OsDisk::new().wall_clock()
}

/// Reads the next expiry reply from `link`. If `times` is `None`, no expiry was requested and
/// nothing is read.
pub fn lasting(link: &mut Link, times: Option<Times>, asked: UnixMillis) -> Result<Lasting> {
    let Some(times) = times else { return Ok(Lasting::Ever) };
    let reply = link.answer(Effect::Reads)?;
    times.lasting(&reply, asked, link.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(prefix: &str) -> String {
        String::from_utf8(Selection::of_prefix(prefix.as_bytes()).pattern.unwrap()).unwrap()
    }

    #[test]
    fn a_prefix_means_itself() {
        assert_eq!(Selection::of_prefix(b"").pattern, None);
        assert_eq!(pattern("a:"), "a:*");
        assert_eq!(pattern("a*b?c[d]e\\"), "a\\*b\\?c\\[d\\]e\\\\*");
    }

    #[test]
    fn a_key_is_new_once() {
        let mut seen = Seen::new();
        assert!(seen.is_new(b"a") && seen.is_new(b"b") && !seen.is_new(b"a"));
    }

    #[test]
    fn a_key_that_was_written_to_meanwhile_shows() {
        let until = |at| Lasting::Until(UnixMillis(at));
        assert!(Lasting::Ever.is_as(Lasting::Ever) && until(5000).is_as(until(5001)));
        assert!(!Lasting::Ever.is_as(until(5000)) && !until(5000).is_as(until(6000)));
    }

    #[test]
    fn expiry_is_an_instant_or_added_to_now() {
        let lasting = |times: Times, number| {
            times.lasting(&Value::Integer(number), UnixMillis(7000), "h:1").unwrap()
        };
        assert_eq!(lasting(Times::Instants, -1), Lasting::Ever);
        assert_eq!(lasting(Times::Instants, -2), Lasting::Gone);
        assert_eq!(lasting(Times::Instants, 5), Lasting::Until(UnixMillis(5)));
        assert_eq!(lasting(Times::Remaining, 1000), Lasting::Until(UnixMillis(8000)));
    }
}
