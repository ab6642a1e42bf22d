//! `cli`: sends commands to a server from an interactive prompt, the command line or standard
//! input.

use std::ffi::OsString;
use std::io::{self, IsTerminal};

use super::{Context, StoreLocation};
use crate::arguments::ReplArgs;
use crate::failure::Result;
use crate::files::{FileArg, InputFile};
use crate::output::{Output, OutputStyle};
use crate::remote::{CliFlavor, Endpoint, Protocol};
use crate::repl::{BatchRunner, OnError, Printer, RedirectPolicy, ReplyFormat, Session, prompt};

/// Runs `cli`. In non-interactive mode, fails with [`Exit::NotFound`](crate::exit::Exit::NotFound)
/// if any reply was an error.
pub fn run(arguments: &ReplArgs, context: &Context, output: &mut Output) -> Result<()> {
    match context.location() {
        StoreLocation::Server(endpoint) => at_server(arguments, endpoint, output),
        // Not reached in practice, because `cli` defaults to the address of a local server.
        StoreLocation::Directory(_) => context.directory().map(drop),
    }
}

/// Runs the interactive prompt, a single command, or commands read from standard input. In the
/// non-interactive modes, the exit code is 1 if any reply was an error.
fn at_server(arguments: &ReplArgs, endpoint: &Endpoint, output: &mut Output) -> Result<()> {
    let form = form(arguments, output.style());
    let protocol = if arguments.resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
    let timeout = endpoint.timeout;
    let mut endpoint = Endpoint { protocol, ..endpoint.clone() };
    endpoint.address.database = arguments.target.database.or(endpoint.address.database);
    if !arguments.tool.0.is_empty() {
        return crate::redis_cli::run_tool(arguments, endpoint, form, output);
    }
    let on_error = if arguments.stop_on_error { OnError::Fail } else { OnError::Print };
    let mut words: Vec<Vec<u8>> =
        arguments.command.iter().cloned().map(OsString::into_encoded_bytes).collect();
    if words.is_empty() && io::stdin().is_terminal() {
        return prompt::run(&endpoint, form, output);
    }
    let mut batch = BatchRunner {
        session: Session::new(endpoint, RedirectPolicy::Follow, Some(timeout)),
        printer: Printer::new(output, form, CliFlavor::Aryavarth, on_error),
        interval: arguments.interval.unwrap_or_default(),
    };
    if words.is_empty() {
        batch.run_stdin_lines()?;
    } else {
        batch.session.connect()?;
        if arguments.stdin_argument {
            words.push(InputFile::open(&FileArg::Standard)?.read_value()?);
        }
        batch.run_repeatedly(&words, arguments.repeat)?;
    }
    batch.printer.exit_status()
}

fn form(arguments: &ReplArgs, style: OutputStyle) -> ReplyFormat {
    match style {
        OutputStyle::Json => ReplyFormat::Json,
        OutputStyle::Text if arguments.csv => ReplyFormat::Csv,
        OutputStyle::Text if arguments.formatted => ReplyFormat::Formatted,
        OutputStyle::Text if arguments.raw || !io::stdout().is_terminal() => ReplyFormat::raw(),
        OutputStyle::Text => ReplyFormat::Formatted,
    }
}
