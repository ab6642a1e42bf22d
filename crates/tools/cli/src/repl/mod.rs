//! Sends the commands that a user writes, for `aryavarth cli` and for `redis-cli`.
//!
//! ```text
//! batch (arguments, standard input) ──┬─▶ words ─▶ session ─▶ printer ─▶ forms ─▶ standard output
//! prompt (complete, syntax, history) ─┘
//! ```
//!
//! Where the two programs differ, the code asks for the [`Dialect`](crate::remote::Dialect).

mod batch;
mod complete;
mod forms;
mod history;
mod printer;
pub mod prompt;
mod render;
mod session;
mod syntax;
pub mod words;

pub use batch::Batch;
pub use forms::Form;
pub use printer::{OnError, Printer};
pub use session::{OnMoved, Session};
