//! How a command runs.
//!
//! ```text
//!  call ─┬─ on the worker ─▶ reply ─▶ checked
//!        ├─ many elements, bytes or arguments ─▶ long_commands: on another thread, with `detached` effects
//!        ├─ nothing to take yet ─▶ waiting: until one of its keys is written
//!        └─ transaction, script ─▶ a call for each of their commands; all effects in one batch
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `unit` | a request commits as a whole or is undone; its effects, time and memory |
//! | `off_worker` | moves a unit to another thread, where it takes its locks, runs and commits |
//! | `detached` | the private write queue of such a unit, and the proposal of its writes |
//! | `resumed` | runs a blocked command again as a unit |
//! | `turn`, `context` | what the requests of one read share; what one of them gets |
//! | `observers` | shows the command to `MONITOR`, and remembers the keys that its client caches |
//! | `earlier_writes` | waits until the writes before a command are synced, or on other nodes |
//! | `corruption` | waits for the repair of a corrupt record |
//! | `audit` | logs changes of settings, users and the topology |
//! | `timing`, `denial` | record how long commands take, and which ones access lists refuse |

mod audit;
mod call;
pub(crate) mod context;
pub(crate) mod corruption;
pub(crate) mod denial;
mod detached;
pub(crate) mod earlier_writes;
mod long_commands;
mod observers;
mod off_worker;
pub(crate) mod resumed;
pub(crate) mod script;
pub(crate) mod timing;
pub(crate) mod transaction;
pub(crate) mod turn;
pub(crate) mod unit;

pub(crate) use self::context::{Handler, ResolvedCommand, Resolver, ServerContext, ServerHandler};
pub(crate) use self::turn::RequestExecutor;
