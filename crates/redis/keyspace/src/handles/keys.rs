//! Operations on keys that do not depend on the type of their values.
//!
//! | module | contents |
//! |---|---|
//! | `key`, `restore` | renaming, moving, copying and restoring a key |
//! | `stored_size` | the size of a stored value |
//! | `all_keys`, `uncommitted` | counting, listing and removing all keys, including their uncommitted writes |
//! | `distinct_keys` | deduplicating the keys of a request |

pub mod all_keys;
pub mod distinct_keys;
pub mod key;
pub(super) mod restore;
pub mod stored_size;
pub mod uncommitted;
