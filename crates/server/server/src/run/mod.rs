//! Executes commands, transactions and scripts.
//!
//! Most commands run directly on the worker that owns their connection. A request that would hold
//! up that worker's other clients is rolled back and restarted on another thread.
//!
//! ```text
//!  ordinary command                    runs on the worker, which validates its reply
//!  many elements, bytes or arguments   runs on another thread (`long_commands`)
//!  blocking command without data       waits until one of its keys is written
//!  transaction or script               runs its commands and commits their writes in one batch
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `unit` | atomic commit or rollback of a request; its effects, time and memory |
//! | `off_worker` | moves a unit to another thread, where it takes its locks, runs and commits |
//! | `detached` | the private write queue of a unit on another thread; proposes its writes |
//! | `resumed` | runs a blocked command again as a unit |
//! | `turn`, `context` | state shared by requests that were read together; the context of one command |
//! | `observers` | reports the command to `MONITOR`, and tracks the keys that its client caches |
//! | `earlier_writes` | waits until earlier writes are synced or replicated |
//! | `corruption` | waits for the repair of a corrupt record |
//! | `audit` | logs changes to settings, users and the topology |
//! | `timing`, `denial` | record command latencies and ACL denials |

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
