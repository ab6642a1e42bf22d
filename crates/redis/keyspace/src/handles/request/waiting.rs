//! Support for commands that block until a key is written, such as `BLPOP`, `BZPOPMIN` and `XREAD`.
//!
//! ```text
//!  BLPOP a 0 ─ finds no items ─▶ joins the wait list of `a`
//!  RPUSH a x ─ finishes ─▶ BLPOP reruns on this thread ─ reply ─▶ the blocked client's worker
//! ```
//!
//! The write queue stays locked from the push to the pop, so no other client's command can run
//! between them, and they appear in the log in that order. As in Redis, blocked clients are served
//! first come, first served.
//!
//! A client's own worker cancels the wait on a timeout, a disconnect or `CLIENT UNBLOCK`.

use std::time::Duration;

use aryavarth_acl::spec::CommandSpec;
use aryavarth_acl::spec::flags::Categories;
use aryavarth_base::clock;
use aryavarth_resp::{OwnedRequest, Reply};
use aryavarth_types::float::Float;
use aryavarth_types::integer;
pub use aryavarth_write_path::AwaitedData;

use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::awaited_keys::AwaitedKeys;
use crate::handles::context::{CommandMode, DeferredWork};

/// How long a command may block, where `None` means indefinitely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockTimeout(Option<Duration>);

impl BlockTimeout {
    /// Parses a timeout in fractional seconds, where 0 means no timeout.
    ///
    /// # Errors
    /// Fails if the argument is not a number, or is negative or out of range.
    pub fn parse_seconds(arg: &[u8]) -> Result<BlockTimeout, CommandError> {
        // Most clients send whole seconds, which can be parsed without `long double` arithmetic.
        if let Some(seconds) = integer::parse_i64(arg).and_then(|it| u32::try_from(it).ok()) {
            return BlockTimeout::from_millis(i64::from(seconds) * 1000);
        }
        let number = Float::parse(arg);
        let number =
            number.map_err(|_| CommandError::text("ERR timeout is not a float or out of range"))?;
        BlockTimeout::from_millis(number.seconds_to_millis())
    }

    /// Parses a timeout in milliseconds, where 0 means no timeout.
    ///
    /// # Errors
    /// Fails if the argument is not an integer, or is negative or out of range.
    pub fn parse_millis(arg: &[u8]) -> Result<BlockTimeout, CommandError> {
        let millis = integer::parse_i64(arg);
        let wrong = CommandError::text("ERR timeout is not an integer or out of range");
        BlockTimeout::from_millis(millis.ok_or(wrong)?)
    }

    fn from_millis(millis: i64) -> Result<BlockTimeout, CommandError> {
        let millis =
            u64::try_from(millis).map_err(|_| CommandError::text("ERR timeout is negative"))?;
        if millis.saturating_add(clock::unix_millis()) > i64::MAX as u64 {
            return Err(CommandError::text("ERR timeout is out of range"));
        }
        Ok(BlockTimeout((millis > 0).then(|| Duration::from_millis(millis))))
    }

    pub fn duration(self) -> Option<Duration> {
        self.0
    }
}

/// The kind of null reply that a blocking command sends inside a transaction, where it cannot
/// block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NullReplyKind {
    Array,
    Bulk,
}

/// Returns the kind of data that a blocking command waits for. Consumer group reads override this.
fn awaited_by(spec: &CommandSpec) -> AwaitedData {
    if spec.categories.contains(Categories::LIST) {
        AwaitedData::List
    } else if spec.categories.contains(Categories::SORTEDSET) {
        AwaitedData::SortedSet
    } else {
        AwaitedData::Entries
    }
}

impl Context<'_, '_> {
    /// Blocks the client until one of `keys` is written, at which point the command runs again. On
    /// a timeout, the client receives a null array. A transaction or script never blocks, and gets
    /// `nil` immediately.
    pub fn wait_for_keys(
        &mut self,
        keys: &[&[u8]],
        timeout: BlockTimeout,
        nil: NullReplyKind,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        match (self.mode, nil) {
            (CommandMode::Single, _) => {}
            (CommandMode::Transaction, NullReplyKind::Array) => reply.null_array(),
            (CommandMode::Transaction, NullReplyKind::Bulk) => reply.null(),
        }
        let keys = keys.iter().map(|key| (*key).into()).collect();
        let until = timeout.duration().map(|span| clock::monotonic_now() + span);
        let awaited = awaited_by(self.spec);
        let awaited = AwaitedKeys { keys, until, runs_again: false, request: None, awaited };
        self.call.deferred = Some(DeferredWork::Keys(Box::new(awaited)));
        Ok(())
    }

    /// Restricts a blocked command's wakeups to stream changes that affect a consumer group. Call
    /// this after [`wait_for_keys`](Context::wait_for_keys).
    pub fn set_group_wait_condition(&mut self, awaited: AwaitedData) {
        if let Some(DeferredWork::Keys(keys)) = &mut self.call.deferred {
            keys.awaited = awaited;
        }
    }

    /// Replaces the request that runs when the client is unblocked. Call this after
    /// [`wait_for_keys`](Context::wait_for_keys) if the original request would have a different
    /// meaning when run later, as `XREAD … $` would.
    pub fn set_retry_request(&mut self, request: OwnedRequest) {
        if let Some(DeferredWork::Keys(awaited)) = &mut self.call.deferred {
            awaited.request = Some(request);
        }
    }

    /// Schedules a blocked command to run again after `pause`, even if no key is written. `request`
    /// builds the new request from the remaining timeout. Call this after
    /// [`wait_for_keys`](Context::wait_for_keys).
    pub fn schedule_retry(
        &mut self,
        pause: Duration,
        request: impl FnOnce(Duration) -> OwnedRequest,
    ) {
        let Some(DeferredWork::Keys(awaited)) = &mut self.call.deferred else { return };
        let moment = clock::monotonic_now() + pause;
        if awaited.until.is_some_and(|until| until <= moment) {
            return;
        }
        awaited.request = awaited.until.map(|until| request(until - moment));
        (awaited.until, awaited.runs_again) = (Some(moment), true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_parsed_as_in_redis() {
        let seconds = |text: &str| match BlockTimeout::parse_seconds(text.as_bytes()) {
            Ok(timeout) => format!("{:?}", timeout.duration().map(|span| span.as_millis())),
            Err(error) => error.to_string(),
        };
        for (text, expected) in [
            ("0", "None"),
            ("-0.0001", "None"),
            ("-0.001", "None"),
            ("5e-324", "Some(1)"),
            ("1e-4940", "Some(1)"),
            ("0x1p-1074", "Some(1)"),
            ("1e-18", "Some(1)"),
            ("9223372036854774", "ERR timeout is out of range"),
            ("0.05", "Some(50)"),
            ("1.0001", "Some(1001)"),
            ("0x10", "Some(16000)"),
            ("1000000000000", "Some(1000000000000000)"),
            ("-1", "ERR timeout is negative"),
            ("-inf", "ERR timeout is negative"),
            ("inf", "ERR timeout is out of range"),
            ("1e400", "ERR timeout is out of range"),
            ("nan", "ERR timeout is not a float or out of range"),
            (" 1", "ERR timeout is not a float or out of range"),
            ("", "ERR timeout is not a float or out of range"),
        ] {
            assert_eq!(seconds(text), expected, "{text}");
        }
        assert_eq!(BlockTimeout::parse_millis(b"0").unwrap().duration(), None);
        assert_eq!(
            BlockTimeout::parse_millis(b"7").unwrap().duration(),
            Some(Duration::from_millis(7))
        );
        assert!(BlockTimeout::parse_millis(b"9223372036854775807").is_err());
        assert!(
            BlockTimeout::parse_millis(b"-1").is_err()
                && BlockTimeout::parse_millis(b"1.5").is_err()
        );
    }
}
