//! Golden scripts: text files with commands and their expected output. A change of behavior appears
//! in the diff of a script.
//!
//! ```text
//!  tests/scripts/*.txt ─▶ run, by the crate's own means ─▶ the script with what its commands get now
//!            └────────────────── the same? ──────────────────────────────┘
//! ```
//!
//! Each crate defines its commands and runs them. This module has the common parts: [`check`] runs
//! and compares the files, [`steps`] iterates over commands and their output, [`words`] splits a
//! line like `redis-cli`, [`show`] prints replies, and [`merged`] preserves
//! patterns that still match.
//!
//! `UPDATE=1 cargo test` writes the present output into the scripts: review the diff. `ONLY=name`
//! runs only scripts whose names contain `name`.

mod files;
mod pattern;
pub mod show;
mod steps;
mod words;

pub use files::check;
pub use pattern::merged;
pub use steps::steps;
pub use words::{unescaped, words};
