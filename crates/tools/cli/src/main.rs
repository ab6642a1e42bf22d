//! `aryavarth`, the command-line tool for working with a store, either directly in its directory or
//! through a server.
//!
//! Each subcommand has its own module. Subcommands reach the data through `store`, which either
//! opens the directory with the embedded engine or connects to a server, so that `aryavarth get`,
//! for example, works the same way with `--dir` and with `--addr`.
//!
//! ```text
//! arguments ─▶ subcommand module ───▶ store ─▶ the engine
//!                 │        │            └────▶ remote (a server, over TCP or TLS)
//!              formats   output, progress ─▶ stdout, stderr
//!                 │
//!               files (the user's input and output files)
//! ```
//!
//! When invoked under the name `redis-cli` or `valkey-cli`, the program emulates that tool (see
//! `redis_cli`).
//!
//! Invariants:
//! - Standard output carries only results. Errors, warnings and progress bars go to standard error.
//! - Each kind of failure has its own exit code ([`exit::Exit`]), which is the same for all
//!   commands.
//! - A read-only command creates no files or directories.

mod arguments;
mod commands;
mod examples;
mod files;
mod formats;
mod json_encoding;
mod output;
mod progress;
mod redis_cli;
mod remote;
mod repl;
mod spool;
mod store;
mod units;

use std::process::ExitCode;

use aryavarth_diagnostics::arguments::{SecretValueScope, hide_secrets, original_arguments};
use aryavarth_diagnostics::{command_line, exit, failure, logical_backup};

use crate::arguments::Arguments;
use crate::output::{Output, OutputStyle};

fn main() -> ExitCode {
    hide_secrets(|option| match option {
        b"a" | b"pass" | b"password" => SecretValueScope::First,
        _ if aryavarth_settings::is_secret(option) => SecretValueScope::First,
        _ => SecretValueScope::None,
    });
    let mut words = original_arguments().iter().cloned();
    if words.next().is_some_and(|program| redis_cli::is_redis_cli_name(&program)) {
        return redis_cli::run(words.collect());
    }
    match Arguments::parse_command_line(original_arguments()) {
        Ok(arguments) => run(arguments),
        Err(error) => failure::report_usage_error(&error),
    }
}

fn run(arguments: Arguments) -> ExitCode {
    let style = OutputStyle::from_json_flag(arguments.json);
    let mut output = Output::new(style);
    let result = commands::run(arguments, &mut output);
    // Flush first, so that any partial results appear before the error message.
    let flushed = output.flush();
    match result.and(flushed) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(style),
    }
}
