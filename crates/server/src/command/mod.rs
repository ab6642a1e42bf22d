//! The commands, in a folder for each group of Redis' documentation.
//!
//! ```text
//!  string/ list/ hash/ set/ sorted_set/ stream/ geo/ bitmap hyperloglog   types
//!  generic/                                                               any key, all keys
//!  transactions scripting pubsub connection cluster/ server/              everything else
//!
//!  definition   the properties of a command        registry, lookup   all commands, by name
//! ```
//!
//! To add a command, add an entry to the `COMMANDS` of its file and a function below. The function gets
//! a `Context`, the arguments and the reply. It writes the reply or
//! returns an error.

mod bitmap;
#[cfg(test)]
#[cfg(feature = "simulation")]
pub(crate) mod client_for_tests;
pub(crate) mod cluster;
pub(crate) mod connection;
mod counts;
mod definition;
mod element_scan;
mod generic;
mod geo;
mod hash;
mod help;
mod hyperloglog;
mod keywords;
mod list;
pub(crate) mod lookup;
pub(crate) mod pubsub;
mod random_elements;
pub mod registry;
mod renamed;
mod scripting;
pub(crate) mod server;
mod set;
mod sorted_set;
mod stream;
mod string;
mod transactions;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod work_tests;

pub use renamed::rename as rename_commands;

pub use definition::Command;
