//! The reply to `INFO`.

use aryavarth_resp::{Value, cmd};

use super::link::{Effect, Link};
use super::replies::unexpected;
use crate::failure::Result;

/// Lines of the form `name:value`.
pub struct Info(pub(super) String);

impl Info {
    /// Asks for a section, or for `default`.
    pub fn ask(link: &mut Link, section: &str) -> Result<Info> {
        match link.ask(&cmd("INFO").arg(section), Effect::Reads)? {
            Value::Bulk(bytes) => Ok(Info(String::from_utf8_lossy(&bytes).into_owned())),
            Value::Simple(text) | Value::Verbatim { text, .. } => Ok(Info(text)),
            other => Err(unexpected("INFO", &other, link.name())),
        }
    }

    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.fields().find(|(field, _)| *field == name).map(|(_, value)| value)
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    /// The databases that have keys, and how many.
    pub fn databases(&self) -> impl Iterator<Item = (u64, u64)> {
        self.fields().filter_map(|(name, value)| {
            Some((name.strip_prefix("db")?.parse().ok()?, Info::part(value, "keys")?.parse().ok()?))
        })
    }

    /// A part of a value of the form `name=part,name=part`.
    pub fn part<'v>(value: &'v str, name: &str) -> Option<&'v str> {
        value.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_are_found_among_other_lines() {
        let lines =
            ["# Keyspace", "db0:keys=1,expires=0,avg_ttl=0", "db12:keys=3", "db_size:1", ""];
        assert_eq!(Info(lines.join("\r\n")).databases().collect::<Vec<_>>(), [(0, 1), (12, 3)]);
    }
}
