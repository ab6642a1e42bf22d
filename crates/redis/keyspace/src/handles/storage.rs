//! Decides whether a value is stored in one record or in many, and converts between the two forms.
//!
//! | module | contents |
//! |---|---|
//! | `collections` | finding out how a value is stored, and reading or writing it as a whole |
//! | `split` | splitting a value into a root record and blocks |
//! | `detach` | splitting a long value when its key is renamed or gets a new deadline |
//! | `element_writes` | checking and applying a list of writes to elements |
//! | `remainder` | choosing how to remove many elements when disk space is low |
//! | `compact`, `encoding_limits` | reproducing Redis's compact encodings and their element order |

pub mod collections;
pub(super) mod compact;
pub(super) mod detach;
pub(super) mod element_writes;
pub(super) mod encoding_limits;
pub(super) mod remainder;
pub(super) mod split;
