//! Users and their permissions, in the rule language of Redis 7.4 and Valkey 9.1.
//!
//! ```text
//!  AclStore ── users by name ──▶ Arc<User> ── root rules, further selectors, passwords
//!     │ generation: grows with every change          ▲
//!     ▼                                              │ held by
//!  one atomic read a request ◀───────────────── Login (a connection)
//! ```
//!
//! A `User` never changes: a change of rules replaces it and increments the generation. A
//! connection that sees a new generation looks its user up again. If the user was deleted, the
//! connection is closed, even if there is a new user of the same name.
//!
//! - [`spec`]: what rules can know of a command: flags, categories, keys, arguments
//! - [`store`]: the users, logging in, `SETUSER`, `DELUSER`, `LIST`
//! - [`user`]: one user, its rules and how they are described
//! - [`selector`]: a set of rules on commands, keys and channels
//! - `databases`: the rules of a selector on databases
//! - [`check`]: whether a request may run
//! - [`failures`]: slows down password guessing
//! - [`log`]: denied requests
//! - [`mod@file`]: the users in a file
//! - [`shared`]: cluster-wide users
//! - [`password`]: digests, comparison, generation

#![allow(missing_docs, reason = "only the server uses this crate")]

pub mod check;
mod databases;
pub mod error;
pub mod failures;
pub mod file;
pub mod log;
pub mod password;
pub mod selector;
pub mod shared;
pub mod spec;
pub mod store;
pub mod user;

pub use check::{Denial, DryRunError, Opening, commands_in, dry_run};
pub use error::{RuleError, SetUserError};
pub use failures::{Attempt, DelayedError, FailedLogins};
pub use file::{FileError, LineError};
pub use log::{AclLog, LogContext, LogEntry, LogEvent, Reason};
pub use password::{GenerateError, PasswordDigest, generate_password};
pub use shared::{Basis, Saved, Update};
pub use store::{AclStore, DeleteDefaultError, Login, UserSet, WrongPassword};
pub use user::{SelectorDescription, User, UserDescription};
