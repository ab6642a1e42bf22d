//! Golden scripts are text files containing commands and their expected output, so that any change
//! in behavior shows up as a diff of a script.
//!
//! ```text
//!  tests/scripts/*.txt ─▶ the crate's script runner ─▶ the script with the actual output
//!            └────────────────── must be equal ──────────────────────────┘
//! ```
//!
//! Each crate defines and runs its own commands. This module provides the common parts:
//! [`check_golden_scripts`]
//! runs and compares the files, `steps` iterates over commands and their output, `words` splits
//! a line into arguments like `redis-cli`, [`show`] formats replies, and [`preserve_matching_patterns`]
//! preserves patterns that still match.
//!
//! Run `UPDATE=1 cargo test` to write the actual output into the scripts, and then review the diff.
//! Set `ONLY=name` to run only the scripts whose names contain `name`.

mod files;
mod pattern;
pub mod show;
mod steps;
mod words;

pub use files::check_golden_scripts;
pub use pattern::preserve_matching_patterns;
pub use steps::run_steps;
pub use words::{split_args, unescape};
