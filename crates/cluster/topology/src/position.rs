//! Positions in a change stream.

use std::fmt::{self, Display};

/// The position of a change in a change stream, written like a Redis stream id: `1798265371204-3`.
///
/// Changes are numbered from 1. Number 0 denotes the point just before all changes in that
/// millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeStreamPosition {
    /// Unix timestamp in milliseconds.
    pub time: u64,
    pub number: u64,
}

impl ChangeStreamPosition {
    pub const ZERO: ChangeStreamPosition = ChangeStreamPosition { time: 0, number: 0 };

    /// Parses a position of the form `time-number`. A bare `time` means number 0.
    pub fn parse(text: &[u8]) -> Option<ChangeStreamPosition> {
        let text = str::from_utf8(text).ok()?;
        let (time, number) = text.split_once('-').unwrap_or((text, "0"));
        Some(ChangeStreamPosition { time: time.parse().ok()?, number: number.parse().ok()? })
    }

    pub fn is_timestamp_only(self) -> bool {
        self.number == 0
    }

    /// Encodes the position so that byte order matches position order.
    pub fn encode(self) -> [u8; 16] {
        (u128::from(self.time) << 64 | u128::from(self.number)).to_be_bytes()
    }

    pub fn decode(bytes: [u8; 16]) -> ChangeStreamPosition {
        let both = u128::from_be_bytes(bytes);
        ChangeStreamPosition { time: (both >> 64) as u64, number: both as u64 }
    }
}

impl Display for ChangeStreamPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.time, self.number)
    }
}
