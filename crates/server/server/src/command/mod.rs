//! The commands that need a session or the server, and the registry of all commands. The data type
//! commands are in a separate crate.
//!
//! To add a command, add an entry to the `COMMANDS` table of the appropriate file and write its
//! handler below the table. The handler receives a `ServerContext`, the arguments and a reply
//! buffer, and either writes the reply or returns an error.

#[cfg(test)]
mod acl_tests;
#[cfg(test)]
#[cfg(feature = "simulation")]
pub(crate) mod client_for_tests;
pub(crate) mod cluster;
pub(crate) mod connection;
#[cfg(test)]
mod key_spec_tests;
pub(crate) mod lookup;
#[cfg(test)]
mod opening_tests;
pub(crate) mod pubsub;
#[cfg(test)]
mod redaction_tests;
pub mod registry;
mod renamed;
mod scripting;
mod search;
pub(crate) mod server;
mod transactions;
pub(crate) mod wait;

pub use renamed::rename as rename_commands;

pub use registry::RegisteredCommand;

type Command = aryavarth_commands::definition::Definition<crate::run::ServerHandler>;
