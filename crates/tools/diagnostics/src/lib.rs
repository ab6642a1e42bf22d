//! Exit codes, error messages and hints of the programs `aryavarth` and `aryavarth-server`.
//!
//! A kind of failure has the same exit code in both programs. Both also recognise here what a
//! directory has besides a store.

#![allow(missing_docs, reason = "only crates of this workspace use it")]

pub mod arguments;
pub mod command_line;
pub mod exit;
pub mod failure;
pub mod known_files;
pub mod logical_backup;
mod permission;
pub mod rdb_header;
