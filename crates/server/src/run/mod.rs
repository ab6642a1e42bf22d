//! How a command runs.
//!
//! ```text
//!  call ─┬─ on the worker ─▶ reply ─▶ checked
//!        ├─ many elements, bytes or arguments ─▶ long_commands: on another thread, with `detached` effects
//!        └─ nothing to take yet ─▶ waiting: until one of its keys is written
//! ```
//!
//! `observers` shows the command to `MONITOR`, and remembers the keys that its client caches.
//! `audit` logs changes of settings, users and the topology.

mod audit;
mod call;
pub(crate) mod detached;
mod long_commands;
mod observers;
pub(crate) mod waiting;
