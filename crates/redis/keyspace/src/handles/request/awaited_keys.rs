//! The keys that a blocked command waits for, and the writes that can unblock it.

use std::time::Duration;

use aryavarth_acl::spec::{CommandProperties, CommandSpec};
use aryavarth_resp::OwnedRequest;
use aryavarth_write_path::{AwaitedData, WakeReason};

/// The keys and conditions that a blocked command is waiting for.
pub struct AwaitedKeys {
    pub keys: Vec<Box<[u8]>>,
    /// The monotonic time at which the wait times out, if any.
    pub until: Option<Duration>,
    /// Whether the command runs again when the wait times out, instead of sending an empty reply.
    pub runs_again: bool,
    /// The request to run when the client is unblocked, if it differs from the original one.
    pub request: Option<OwnedRequest>,
    pub awaited: AwaitedData,
}

/// Returns the category of a command's writes, which determines the blocked clients that they could
/// unblock. Key removals are not considered.
#[inline]
pub(crate) fn wake_reason_for_command(spec: &CommandSpec) -> WakeReason {
    if spec.has_property(CommandProperties::ADDS_NO_STREAM_ENTRIES) {
        WakeReason::Pending
    } else {
        WakeReason::Any
    }
}
