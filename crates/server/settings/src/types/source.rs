//! The setting `replicaof`: the Redis that this server follows.

use std::fmt::{self, Display};

use super::super::kind::Kind;
use super::super::refusal::Refusal;
use super::super::setting::Bounds;

/// The address of a Redis, or of a Sentinel. `name@host` selects one master of a Sentinel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub host: String,
    pub port: u16,
}

impl Source {
    /// The source in `host port`. `None` for anything else.
    pub fn parse(text: &str) -> Option<Source> {
        let (host, port) = text.split_once(' ')?;
        let port = port.parse().ok().filter(|port| *port > 0)?;
        (!host.is_empty()).then(|| Source { host: host.to_owned(), port })
    }
}

impl Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl Kind for Option<Source> {
    const SHAPE: &'static str = "HOST PORT, or empty";
    const EXAMPLES: &'static [&'static str] = &["10.0.0.1 6379"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<Option<Source>, Refusal> {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        if text.is_empty() || text.eq_ignore_ascii_case("no one") {
            return Ok(None);
        }
        Source::parse(&text).map(Some).ok_or(Refusal::other("Invalid master port"))
    }

    fn show(&self) -> String {
        self.as_ref().map_or_else(String::new, |Source { host, port }| format!("{host} {port}"))
    }
}
