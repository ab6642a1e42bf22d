//! Typed handles through which commands read and write keys. Commands have no other access to the
//! data.
//!
//! A small value is stored in one record, while a large one is split into a root record and many
//! element records. A handle hides this difference, and also takes care of permissions, uncommitted
//! writes, limits and notifications.
//!
//! ```text
//!  cx.sorted_set(key).rank(member, direction)?     the same call works whether the value
//!                                                  is stored in one record or in many
//!
//!  handle ─▶ open   reject reserved keys and check the user's permissions
//!         ─▶ read   search the queue's uncommitted writes, then the store
//!         ─▶ write  check limits ─▶ add the writes and their notifications to the open batch
//! ```
//!
//! | folder | contents |
//! |---|---|
//! | `types` | the handle of each data type, which holds the algorithms of its commands |
//! | `keys` | operations on keys of any type, and on all keys |
//! | `map` | the ordered map behind lists, sets, hashes and sorted sets |
//! | `storage` | the choice between one record and many, and conversions between them |
//! | `elements` | access to individual elements of large values |
//! | `request` | the context of a command, and reads and writes of single records |
//! | `limits` | the bounds on a command's batch size, memory and work |
//! | `changes` | descriptions of changes as Redis commands, for replicas |
//!
//! The public modules of these folders are re-exported here, so that commands need not know the
//! layout.

pub mod changes;
mod elements;
mod keys;
mod limits;
mod map;
#[cfg(feature = "simulation")]
pub mod probe;
mod request;
mod storage;
mod types;

pub use self::keys::{all_keys, distinct_keys, key, stored_size, uncommitted};
pub use self::limits::{batch_limits, copies, work};
pub use self::map::{ListItem, Sample, draws, operands, page, sequence};
pub use self::request::{access, attempt, awaited_keys, context, prefetch, tally, waiting, write};
pub use self::storage::collections;
pub use self::types::{document, hash, list, set, sorted_set, stream, string, value};
