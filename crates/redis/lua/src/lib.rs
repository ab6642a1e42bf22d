//! Runs Lua scripts as Redis does. This crate uses no sockets and no store: a script's commands go
//! to its [`Host`].
//!
//! ```text
//!  Script, Library ─▶ Interpreter ─ redis.call ─▶ Host ─▶ reply as bytes
//!                        │   ▲                                  │
//!                        │   └──────── values of Lua ◀──────────┘
//!                        └─▶ Reply
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `interpreter` | compiles scripts once, and runs them |
//! | `allowed` | the list of the functions of Lua that exist |
//! | `sandbox` | the globals of scripts, which they cannot change |
//! | `native` | functions in Rust that raise errors of Lua |
//! | `stack` | reads and creates values on the stack of Lua, for `json` and `msgpack` |
//! | `guards` | functions in front of those of Lua that could run without end |
//! | `strings`, `patterns` | `string.find` and its relatives |
//! | `run` | runs a compiled function |
//! | `memory` | counts all memory of an interpreter, and refuses what exceeds a limit |
//! | `redis`, `commands` | the table `redis`; its functions that run commands |
//! | `convert` | replies to values of Lua, and back |
//! | `script`, `library` | what the first line of a script or of a library says |
//! | `json`, `msgpack`, `structs`, `bits`, `random` | the libraries |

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

pub use host::{Host, LogLevel, Verdict};
pub use interpreter::{Interpreter, MAX_CODE, RunError};
pub use library::{FunctionInfo, Library};
pub use random::Random;
pub use script::{Flags, Script, sha1_hex};
