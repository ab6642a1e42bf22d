//! The state of a running command, and the reads and writes of single records that all handles use.
//!
//! | module | contents |
//! |---|---|
//! | `context` | `Context`, which represents one command invocation and creates the handles |
//! | `read`, `write` | reading and writing the record of a key, and notifying clients |
//! | `opening` | rechecking permissions when a key is opened |
//! | `access`, `prefetch` | state shared by consecutive commands, and prefetching their elements |
//! | `attempt` | running a request without blocking on the disk, with rollback on a cache miss |
//! | `contained` | turning a command's panic into an error and rolling back its writes |
//! | `tally` | counting a request only once, even if it is restarted |
//! | `waiting`, `awaited_keys` | the conditions that a blocked command waits for |

pub mod access;
pub mod attempt;
pub mod awaited_keys;
pub(super) mod contained;
pub mod context;
pub(super) mod opening;
pub mod prefetch;
pub(super) mod read;
pub mod tally;
pub mod waiting;
pub mod write;
