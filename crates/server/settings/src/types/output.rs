//! The `client-output-buffer-limit` setting, which limits unsent replies.

use std::time::Duration;

use super::super::kind::{SettingType, toml_string_literal};
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;
use super::super::units::{format_size, parse_size};

/// Limits on the size of a client's unsent replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimit {
    /// Size in bytes above which the client is disconnected immediately, or 0 for no limit.
    pub hard: u64,
    /// Size in bytes above which the client is disconnected after `soft_seconds`, or 0 for no
    /// limit.
    pub soft: u64,
    /// Number of seconds for which the client may stay above the soft limit.
    pub soft_seconds: u64,
}

/// The output buffer limits for each class of client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimits {
    pub normal: OutputLimit,
    /// The limits for Pub/Sub subscribers and `MONITOR` clients.
    pub pubsub: OutputLimit,
}

/// How long a client may go without reading its replies if `soft_seconds` is 0.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// How to handle Redis client classes that this server does not have.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OtherClasses {
    PassedOver,
    Refused,
}

impl OutputLimit {
    pub const NONE: OutputLimit = OutputLimit { hard: 0, soft: 0, soft_seconds: 0 };

    /// Returns how long a client may exceed the soft limit.
    pub fn soft_limit_duration(&self) -> Duration {
        Duration::from_secs(self.soft_seconds)
    }

    /// Returns how long a client may go without reading replies while it has requests waiting.
    pub fn stall_timeout(&self) -> Duration {
        Some(self.soft_limit_duration()).filter(|time| !time.is_zero()).unwrap_or(DEFAULT_TIMEOUT)
    }

    fn of(hard: &str, soft: &str, seconds: &str) -> Option<OutputLimit> {
        let digits = seconds.bytes().all(|byte| byte.is_ascii_digit());
        let soft_seconds = seconds.parse().ok().filter(|_| digits)?;
        Some(OutputLimit { hard: parse_size(hard)?, soft: parse_size(soft)?, soft_seconds })
    }
}

impl OutputLimits {
    /// The Redis defaults, which let a subscriber fall behind by a few megabytes.
    pub const DEFAULT: OutputLimits = OutputLimits {
        normal: OutputLimit::NONE,
        pubsub: OutputLimit { hard: 32 << 20, soft: 8 << 20, soft_seconds: 60 },
    };

    /// Applies one or more `class hard soft seconds` groups to these limits.
    fn after(mut self, text: &str, others: OtherClasses) -> Result<OutputLimits, InvalidValue> {
        let words: Vec<&str> = text.split_whitespace().collect();
        if words.is_empty() || !words.len().is_multiple_of(4) {
            return Err(InvalidValue::other(
                "Wrong number of arguments in buffer limit configuration.",
            ));
        }
        for limit in words.chunks_exact(4) {
            let read = OutputLimit::of(limit[1], limit[2], limit[3]);
            let Some(read) = read else {
                return Err(InvalidValue::other(
                    "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
                ));
            };
            match limit[0].to_ascii_lowercase().as_str() {
                "normal" => self.normal = read,
                "pubsub" => self.pubsub = read,
                "replica" | "slave" if others == OtherClasses::PassedOver => {}
                _ => {
                    return Err(InvalidValue::other(
                        "Invalid client class specified in buffer limit configuration.",
                    ));
                }
            }
        }
        Ok(self)
    }

    fn format(&self, size: impl Fn(u64) -> String) -> String {
        let classes = [("normal", self.normal), ("pubsub", self.pubsub)];
        let texts = classes.map(|(class, limit)| {
            format!("{class} {} {} {}", size(limit.hard), size(limit.soft), limit.soft_seconds)
        });
        texts.join(" ")
    }
}

impl SettingType for OutputLimits {
    const SHAPE: &'static str =
        "CLASS HARD SOFT SECONDS for the classes normal and pubsub, such as normal 256mb 64mb 60";

    fn parse(text: &str, _: Option<Bounds>) -> Result<OutputLimits, InvalidValue> {
        OutputLimits::DEFAULT.after(text, OtherClasses::Refused)
    }

    fn amend(&self, text: &str, _: Option<Bounds>) -> Result<OutputLimits, InvalidValue> {
        self.after(text, OtherClasses::PassedOver)
    }

    fn show(&self) -> String {
        self.format(|size| size.to_string())
    }

    fn literal(&self) -> String {
        toml_string_literal(&self.format(format_size))
    }
}
