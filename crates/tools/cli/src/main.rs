//! `aryavarth`, the command line for a store in a directory or behind a server.
//!
//! ```text
//! arguments ─▶ commands/<one each> ─▶ store ─▶ the engine
//!                 │        │            └────▶ remote (a server, over TCP or TLS)
//!              formats   output, progress ─▶ stdout, stderr
//!                 │
//!               files (the user's own, never the store's)
//! ```
//!
//! Started as `redis-cli` or `valkey-cli`, the program behaves like these (`redis_cli`).
//!
//! Invariants:
//! - Standard output has only results. Errors, warnings and progress bars go to standard error.
//! - Each kind of failure has its own exit code ([`exit::Exit`]), which is the same for all
//!   commands.
//! - A command that only reads creates no files or directories.

mod arguments;
mod commands;
mod examples;
mod files;
mod formats;
mod output;
mod progress;
mod redis_cli;
mod remote;
mod repl;
mod spelling;
mod spool;
mod store;
mod units;

use std::process::ExitCode;

use aryavarth_diagnostics::arguments::{SecretValues, given, hide_secrets};
use aryavarth_diagnostics::{command_line, exit, failure, logical_backup};

use crate::arguments::Arguments;
use crate::output::{Output, Style};

fn main() -> ExitCode {
    hide_secrets(|option| match option {
        b"a" | b"pass" | b"password" => SecretValues::First,
        _ if aryavarth_settings::is_secret(option) => SecretValues::First,
        _ => SecretValues::None,
    });
    let mut words = given().iter().cloned();
    if words.next().is_some_and(|program| redis_cli::is_name(&program)) {
        return redis_cli::run(words.collect());
    }
    match Arguments::read(given()) {
        Ok(arguments) => run(arguments),
        Err(error) => failure::misused(&error),
    }
}

fn run(arguments: Arguments) -> ExitCode {
    let style = Style::of(arguments.json);
    let mut output = Output::new(style);
    let result = commands::run(arguments, &mut output);
    // Results that were found before a failure are printed before the error.
    let flushed = output.flush();
    match result.and(flushed) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(style),
    }
}
