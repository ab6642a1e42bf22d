//! What a command waits for, and which writes may end its wait.

use std::time::Duration;

use aryavarth_acl::spec::{Properties, Spec};
use aryavarth_resp::OwnedRequest;
use aryavarth_write_path::{Awaited, Change};

/// What a command waits for.
pub struct AwaitedKeys {
    pub keys: Vec<Box<[u8]>>,
    /// The end of the wait, by the monotonic clock.
    pub until: Option<Duration>,
    /// Whether the command runs again at the end of the wait, instead of replying with nothing.
    pub runs_again: bool,
    /// The request to run again, if it is not the original one.
    pub request: Option<OwnedRequest>,
    pub awaited: Awaited,
}

/// What a write of the command may offer to waiting ones, if it does not remove the key.
#[inline]
pub(crate) fn change_of(spec: &Spec) -> Change {
    if spec.has(Properties::ADDS_NO_STREAM_ENTRIES) { Change::Pending } else { Change::Any }
}
