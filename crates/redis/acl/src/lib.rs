//! Access control: users and their permissions, in the ACL rule language of Redis 7.4 and Valkey
//! 9.1.
//!
//! Permissions are checked on every request but rarely change, so each connection holds its own
//! reference to its user and detects changes with a single atomic read.
//!
//! ```text
//!  AclStore ── users by name ──▶ Arc<User> ── root selector, other selectors, passwords
//!     │ generation: incremented on each change       ▲
//!     ▼                                              │ held by
//!  one atomic read per request ◀─────────────── Login (a connection)
//! ```
//!
//! A `User` is immutable, so a check sees either all of a rule change or none of it. For example,
//! `ACL SETUSER alice -get` replaces the user and increments the store's generation. On their next
//! request, Alice's connections see the new generation and look her up again. If a user has been
//! deleted, its connections are closed, even if a new user with the same name now exists.
//!
//! - [`spec`]: the command metadata that rules refer to: flags, categories, keys and arguments
//! - [`store`]: the set of users, authentication, `SETUSER`, `DELUSER` and `LIST`
//! - [`user`]: a single user, its rules and their textual form
//! - [`selector`]: a set of rules for commands, keys and channels
//! - `databases`: a selector's rules for databases
//! - [`check`]: decides whether a request may run
//! - [`failures`]: throttles password guessing
//! - [`log`]: records denied requests
//! - [`mod@file`]: loads and saves ACL files
//! - [`shared`]: cluster-wide users
//! - [`password`]: hashes, compares and generates passwords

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

pub use check::{DryRunError, KeyOpenMode, PermissionDenial, commands_in_category, dry_run};
pub use error::{RuleError, SetUserError};
pub use failures::{FailedLoginTracker, LoginAttempt, LoginErrorDelay};
pub use file::{FileError, LineError};
pub use log::{AclLog, DenialReason, LogContext, LogEntry, LogEvent};
pub use password::{PasswordDigest, PasswordGenerationError, generate_password};
pub use shared::{ClusterUserUpdate, UserSaveScope, UserUpdateBase};
pub use store::{AclStore, DeleteDefaultUserError, Login, UserSet, WrongPassword};
pub use user::{SelectorDescription, User, UserDescription};
