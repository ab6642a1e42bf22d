//! What a command waits for, and which writes may end its wait.

use std::time::Duration;

use aryavarth_acl::spec::Spec;
use aryavarth_acl::spec::flags::Categories;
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
    if !spec.categories.contains(Categories::STREAM) {
        return Change::Any;
    }
    match spec.full_name {
        "xack"
        | "xackdel"
        | "xautoclaim"
        | "xclaim"
        | "xdel"
        | "xdelex"
        | "xgroup|create"
        | "xgroup|createconsumer"
        | "xgroup|delconsumer"
        | "xreadgroup"
        | "xtrim" => Change::Pending,
        _ => Change::Any,
    }
}
