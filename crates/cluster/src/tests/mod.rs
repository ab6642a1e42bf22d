//! Nodes in one process: real directories, real connections, no clients.

mod assessment;
mod founding;
mod growth;
mod harness;
mod lives;
mod refusals;
