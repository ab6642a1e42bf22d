//! Emulates `redis-cli` when the program is invoked under that name, so that existing scripts and
//! health checks keep working.
//!
//! ```text
//! options ─▶ mode (command, standard input, prompt, scan, pipe, stat, latency, rdb, cluster)
//!              │
//!         repl or ServerConnection ─▶ standard output, identical to that of redis-cli
//! ```
//!
//! Invariants:
//! - Exit codes match those of `redis-cli`. In particular, an error reply still exits with 0 unless
//!   `-e` is given.
//! - Connection errors go to standard error, using the wording that scripts search for.

mod cluster;
mod commands;
mod create;
mod files;
mod help;
mod keys;
mod latency;
mod options;
mod password;
mod pipe;
mod rdb;
mod stat;
mod tls;
mod url;

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::ExitCode;

use crate::arguments::ReplArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Output, OutputStyle};
use crate::remote::Endpoint;
use crate::remote::dialect::{os_error_text, print_error_line};
use crate::repl::{self, OnError, RedirectPolicy, ReplyFormat};
pub use options::PASSWORD_VARIABLES;
use options::{Mode, Options};

/// Returns whether the program was invoked as `redis-cli` or `valkey-cli`.
pub fn is_redis_cli_name(program: &OsStr) -> bool {
    let name = Path::new(program).file_name().unwrap_or_default();
    name == "redis-cli" || name == "valkey-cli"
}

/// Runs the `redis-cli` emulation. `arguments` excludes the program name.
pub fn run(arguments: Vec<OsString>) -> ExitCode {
    let mut output = Output::new(OutputStyle::Text);
    let result = Options::read(arguments).and_then(|options| match options {
        Some(options) => run_mode(&options, &mut output),
        None => output.write_bytes(help::USAGE.as_bytes()),
    });
    let flushed = output.flush();
    match result.and(flushed) {
        Err(Failure::Reported { message, .. }) => {
            print_error_line(&message);
            ExitCode::FAILURE
        }
        Err(failure) => failure.report(OutputStyle::Text),
        Ok(()) => ExitCode::SUCCESS,
    }
}

/// Runs a tool such as `--scan` on behalf of `aryavarth cli`, using that command's connection
/// settings.
pub fn run_tool(
    cli: &ReplArgs,
    endpoint: Endpoint,
    form: ReplyFormat,
    output: &mut Output,
) -> Result<()> {
    let Some(tool) = Options::read([&cli.tool.0[..], &cli.command].concat())? else {
        return output.write_bytes(help::USAGE.as_bytes());
    };
    let repeat = cli.repeat;
    let interval = cli.interval.unwrap_or_default();
    let on_moved = RedirectPolicy::Follow;
    let on_error = OnError::Fail;
    run_mode(&Options { endpoint, form, repeat, interval, on_moved, on_error, ..tool }, output)
}

fn run_mode(options: &Options, output: &mut Output) -> Result<()> {
    match &options.mode {
        Mode::Version => output.write_line(help::VERSION),
        Mode::Command(words) if !words.is_empty() => {
            commands::run_single_command(options, words, output)
        }
        Mode::Command(_) if io::stdin().is_terminal() => prompt(options, output),
        Mode::Command(_) => commands::batch_runner(options, output).run_stdin_lines(),
        Mode::Eval { file, words } => commands::eval(options, file, words, output),
        Mode::Scan => keys::list(options, output),
        Mode::Largest(measure) => keys::print_top_keys(options, *measure, output),
        Mode::Pipe => pipe::run(options, output),
        Mode::Stat => stat::run(options, output),
        Mode::Latency { has_history } => latency::run(options, *has_history, output),
        Mode::Rdb { path, is_functions_only } => rdb::save(options, path, *is_functions_only),
        Mode::Replica => rdb::print_replication_stream(options, output),
        Mode::Cluster(words) => cluster::run(options, words, output),
    }
}

/// Opens the same interactive prompt as `aryavarth cli`.
fn prompt(options: &Options, output: &mut Output) -> Result<()> {
    let form = match options.form {
        ReplyFormat::Formatted => ReplyFormat::Formatted,
        ReplyFormat::Csv | ReplyFormat::Json | ReplyFormat::QuotedJson
            if io::stdout().is_terminal() =>
        {
            ReplyFormat::Formatted
        }
        _ => ReplyFormat::raw(),
    };
    repl::prompt::run(&options.endpoint, form, output)
}

/// Builds an error with exit code 1, as `redis-cli` would return.
fn failure(text: impl Into<String>) -> Failure {
    Failure::new(Exit::NotFound, text)
}
