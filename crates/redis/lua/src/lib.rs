//! A sandboxed Lua runtime that is compatible with Redis scripts and functions.
//!
//! This crate uses neither sockets nor the store. When a script runs `redis.call('GET', key)`, the
//! arguments are passed to its [`Host`], which executes the command and writes a RESP reply. That
//! reply is converted to a Lua value, and the value that the script finally returns is converted
//! back to RESP for the client.
//!
//! ```text
//!  Script, Library ─▶ Interpreter ─ redis.call ─▶ Host ─▶ reply as bytes
//!                        │   ▲                                  │
//!                        │   └─────────── Lua values ◀──────────┘
//!                        └─▶ Reply
//! ```
//!
//! Scripts come from clients, so they must not be able to hang the server or exhaust its memory.
//! They see only an allowlist of standard functions and cannot modify their globals. Library
//! functions that could run indefinitely are wrapped or reimplemented so that they can be
//! interrupted, and the interpreter's memory is counted against a limit.
//!
//! | module | contents |
//! |---|---|
//! | `interpreter` | compiles, caches and runs scripts |
//! | `allowed` | the allowlist of standard Lua functions |
//! | `sandbox` | the read-only globals that scripts see |
//! | `native` | Rust functions that can raise Lua errors |
//! | `stack` | reads and creates values on the Lua stack, for `json` and `msgpack` |
//! | `guards` | wrappers around Lua functions that could run indefinitely |
//! | `strings`, `patterns` | `string.find` and the other pattern-matching functions |
//! | `run` | runs a compiled function |
//! | `memory` | tracks an interpreter's memory and enforces its limit |
//! | `redis`, `commands` | the `redis` table, and its functions that run commands |
//! | `convert` | converts between replies and Lua values |
//! | `script`, `library` | parse the shebang line of a script or library |
//! | `json`, `msgpack`, `structs`, `bits`, `random` | the libraries available to scripts |

#![allow(missing_docs, reason = "only the server uses this crate")]

mod allowed;
mod bits;
mod commands;
mod convert;
mod guards;
mod host;
mod interpreter;
mod json;
mod library;
mod memory;
mod msgpack;
mod native;
mod number;
mod patterns;
mod random;
mod redis;
mod run;
mod sandbox;
mod script;
mod stack;
mod strings;
mod structs;
#[cfg(test)]
mod tests;

pub use host::{Host, LogLevel, ScriptControl};
pub use interpreter::{Interpreter, MAX_CODE_LEN, RunError};
pub use library::{FunctionInfo, Library};
pub use random::ScriptRng;
pub use script::{Flags, Script, sha1_hex};
