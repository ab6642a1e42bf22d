//! The `replicaof` setting, which names the Redis primary that this server replicates from.

use std::fmt::{self, Display};

use super::super::kind::SettingType;
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;

/// The address of a Redis primary or Sentinel. A host of the form `name@host` selects one of a
/// Sentinel's masters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaOfAddress {
    pub host: String,
    pub port: u16,
}

impl ReplicaOfAddress {
    /// Parses `host port`, or returns `None` if `text` has any other form.
    pub fn parse(text: &str) -> Option<ReplicaOfAddress> {
        let (host, port) = text.split_once(' ')?;
        let port = port.parse().ok().filter(|port| *port > 0)?;
        (!host.is_empty()).then(|| ReplicaOfAddress { host: host.to_owned(), port })
    }
}

impl Display for ReplicaOfAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl SettingType for Option<ReplicaOfAddress> {
    const SHAPE: &'static str = "HOST PORT, or empty";
    const EXAMPLES: &'static [&'static str] = &["10.0.0.1 6379"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<Option<ReplicaOfAddress>, InvalidValue> {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        if text.is_empty() || text.eq_ignore_ascii_case("no one") {
            return Ok(None);
        }
        ReplicaOfAddress::parse(&text).map(Some).ok_or(InvalidValue::other("Invalid master port"))
    }

    fn show(&self) -> String {
        self.as_ref()
            .map_or_else(String::new, |ReplicaOfAddress { host, port }| format!("{host} {port}"))
    }
}
