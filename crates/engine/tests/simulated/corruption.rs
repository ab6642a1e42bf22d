//! Tests the guarantee that corruption is detected and never served, by modifying a store's files
//! directly.
//!
//! ```text
//!  corrupted store ─┬─▶ open      fails and names the file, or succeeds; each read then returns
//!                   │             the correct value or an error, never a false "not found"
//!                   ├─▶ verify    reports the file, and an offset at or before the corruption
//!                   └─▶ salvage   recovers every key whose record is intact
//! ```
//!
//! # Limitation
//! If a store was not closed cleanly, the bytes after the last position that a later record or the
//! manifest proves to be synced may be a torn tail. Corruption there silently rolls back the last
//! commit. With one writer and `Durability::Always`, this affects only the last commit and the
//! space after it; see `corruption_of_a_killed_store`. A long corrupt range that extends into the
//! last commit destroys both the earlier records and the proof that they were synced, so all of
//! them are rolled back.

mod cases;
mod subject;
