//! Exit codes, error messages and hints shared by the `aryavarth` and `aryavarth-server` programs.
//!
//! Both programs convert their errors into a `Failure`, which carries an exit code, a message and
//! an optional hint, and can be printed as text or JSON. This guarantees that each kind of failure
//! has the same exit code in both: a store locked by another process, for example, always gives
//! code 4.
//!
//! The programs also use this crate to recognise the other contents of a data directory, such as
//! RDB files and logical backups.

#![allow(missing_docs, reason = "only crates of this workspace use it")]

pub mod arguments;
pub mod command_line;
pub mod exit;
pub mod failure;
pub mod known_files;
pub mod logical_backup;
mod permission;
pub mod rdb_header;
