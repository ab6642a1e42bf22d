//! The only door to the data: commands read and write keys with these functions.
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
//! | `string`, `list`, `hash`, `set`, `sorted_set`, `stream` | the handles |
//! | `value` | the handle of module types |
//! | `document` | the handle of JSON documents |
//! | `key` | the handle of a key of any type: renames, moves and copies it; `restore` reads payloads |
//! | `context` | `Context`: one call of a command, with the doors to all handles |
//! | `write` | writes keys, and notifies clients |
//! | `changes` | describes each change as commands of Redis, for replicas |
//! | `opening` | the second check of keys |
//! | `access`, `prefetch` | what consecutive commands share; loads their elements ahead |
//! | `all_keys`, `uncommitted` | counts, lists and removes all keys; uncommitted writes of many keys |
//! | `operands`, `sequence`, `draws` | several sets at once; elements in order; random elements that may repeat |
//! | `batch_limits`, `work` | `cx.limits()`: what fits into a batch; `cx.work()`: what a worker may do |
//! | `attempt` | runs a request without waiting for the disk, and takes it back after a miss |
//! | `contained` | turns a panic of a command into an error, and takes its writes back |
//! | `tally` | counts a request once, however often it runs |
//! | `copies` | limits the memory of a command |
//! | `distinct_keys` | the keys of a request without repetitions |
//! | `waiting`, `awaited_keys` | what a command waits for |
//!
//! Behind the handles:
//!
//! | module | contents |
//! |---|---|
//! | `collections`, `division` | `cx.collections()` finds out how a value is stored, and writes whole ones |
//! | `selection`, `difference` | `cx.selections()`: the elements that a command needs, and those that it has changed |
//! | `elements`, `ranked`, `known_ranks` | large collections, element by element |
//! | `long_string`, `open_string` | long strings, chunk by chunk |
//! | `detach` | divides a long value whose key gets another name or deadline |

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
mod difference;
pub mod distinct_keys;
mod division;
pub mod document;
pub mod draws;
mod elements;
mod encoding_limits;
pub mod hash;
pub mod key;

pub mod list;
mod long_string;
mod open_string;
mod opening;
pub mod operands;
pub mod page;
pub mod prefetch;
#[cfg(feature = "simulation")]
pub mod probe;
mod ranked;
mod read;
mod remainder;
mod restore;
mod selection;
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

pub use self::selection::Needed;
