//! The handle of each data type. Lists, sets, hashes and sorted sets are implemented on the
//! [map](crate::handles::map).
//!
//! | module | contents |
//! |---|---|
//! | `string`, `list`, `set`, `hash`, `sorted_set`, `stream` | the core data types |
//! | `long_string`, `open_string` | chunk-level access to long strings |
//! | `document` | JSON documents |
//! | `value` | the other module types, such as Bloom filters |

pub mod document;
pub mod hash;
pub mod list;
pub(super) mod long_string;
pub(super) mod open_string;
pub mod set;
pub mod sorted_set;
pub mod stream;
pub mod string;
pub mod value;
