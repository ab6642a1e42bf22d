//! Typed handles through which commands read and write keys. Commands have no other access to the
//! data.
//!
//! A small value is stored in one record, while a large one is split into a root record and many
//! element records. A handle hides this difference, and also takes care of permissions, uncommitted
//! writes, limits and notifications.
//!
//! ```text
//!  cx.sorted_set(key).rank(member, direction)?     a handle for each type, which hides how a value is stored:
//!                                                  in one record, or with a record for each element
//!
//!  handle ─▶ open   is the key reserved? may this user use it?
//!         ─▶ read   uncommitted effects of the queue, then the store
//!         ─▶ write  limits ─▶ the open batch: effects, and what clients are notified of
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `string`, `list`, `hash`, `set`, `sorted_set`, `stream` | handles for the core data types |
//! | `value` | the handle for module types |
//! | `document` | the handle for JSON documents |
//! | `key`, `restore` | renaming, moving, copying and restoring a key of any type |
//! | `context` | `Context`, which represents one command invocation and creates the handles |
//! | `write` | writing keys and notifying clients |
//! | `changes` | describing each change as Redis commands, for replicas |
//! | `opening` | rechecking permissions when a key is opened |
//! | `access`, `prefetch` | state shared by consecutive commands; prefetching their elements |
//! | `all_keys`, `uncommitted` | counting, listing and removing all keys; their uncommitted writes |
//! | `operands`, `sequence`, `draws` | multi-set operations; ordered iteration; sampling with replacement |
//! | `batch_limits`, `work` | limits on the size of a batch and on the work done by a worker |
//! | `attempt` | running a request without blocking on the disk, with rollback on a cache miss |
//! | `contained` | turning a command's panic into an error and rolling back its writes |
//! | `tally` | counting a request only once, even if it is restarted |
//! | `copies` | limiting the memory that a command uses |
//! | `distinct_keys` | deduplicating the keys of a request |
//! | `waiting`, `awaited_keys` | the conditions that a blocked command waits for |
//!
//! The handles are built on these modules:
//!
//! | module | contents |
//! |---|---|
//! | `collections`, `division` | finding out how a value is stored, and writing whole values |
//! | `map` | the ordered map behind lists, sets, hashes and sorted sets |
//! | `elements`, `element_writes` | element-level access to large collections |
//! | `long_string`, `open_string` | chunk-level access to long strings |
//! | `detach` | splitting a long value when its key is renamed or gets a new deadline |

pub mod access;
pub mod all_keys;
pub mod attempt;
pub mod awaited_keys;
pub mod batch_limits;
pub mod changes;
pub mod collections;
mod compact;
mod contained;
pub mod context;
pub mod copies;
mod detach;
pub mod distinct_keys;
pub mod document;
pub mod draws;
mod element_writes;
mod elements;
mod encoding_limits;
pub mod hash;
pub mod key;
mod split;

pub mod list;
mod long_string;
mod map;
mod open_string;
mod opening;
pub mod operands;
pub mod page;
pub mod prefetch;
#[cfg(feature = "simulation")]
pub mod probe;
mod read;
mod remainder;
mod restore;
pub mod sequence;
pub mod set;
pub mod sorted_set;
pub mod stored_size;
pub mod stream;
pub mod string;
pub mod tally;
pub mod uncommitted;
pub mod value;
pub mod waiting;
pub mod work;
pub mod write;

pub use self::map::{ListItem, Sample};
