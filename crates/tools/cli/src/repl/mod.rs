//! The command runner and interactive prompt shared by `aryavarth cli` and the `redis-cli`
//! emulation.
//!
//! ```text
//! batch (arguments, standard input) ──┬─▶ words ─▶ session ─▶ printer ─▶ forms ─▶ standard output
//! prompt (complete, syntax, history) ─┘
//! ```
//!
//! Wherever the two programs behave differently, the code checks the
//! [`CliFlavor`](crate::remote::CliFlavor).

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

pub use batch::BatchRunner;
pub use forms::ReplyFormat;
pub use printer::{OnError, Printer};
pub use session::{RedirectPolicy, Session};
