//! The interactive prompt, with line editing, completion and history.

use std::borrow::Cow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hint, Hinter};
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};

use super::complete::{CommandDocs, is_help_command};
use super::forms::ReplyFormat;
use super::history;
use super::printer::{OnError, Printer};
use super::session::{RedirectPolicy, Session, WaitOutcome};
use super::words::{repeat_count, split};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::make_private_directory;
use crate::output::Output;
use crate::remote::{CliFlavor, Endpoint};

/// Escape sequences for grey text and for the default color.
const FAINT: [&str; 2] = ["\x1b[90m", "\x1b[0m"];

const HELP: &str = "\
help COMMAND or ?   describe a command
TAB                 complete the name of a command
N COMMAND           send a command N times
clear               clear the screen
exit, quit, Ctrl-D  leave; Ctrl-C cancels the line, or stops waiting for a reply";

/// Completion, hints and validation for the line editor.
struct EditorHelper {
    commands: CommandDocs,
}

/// Grey text after the cursor that is not part of the line.
struct Greyed(String);

impl Hint for Greyed {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Helper for EditorHelper {}
impl Validator for EditorHelper {}

impl Completer for EditorHelper {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let (start, mut candidates) = self.commands.complete(&line[..position]);
        // If the completion is unique, append a space so that the user can start typing arguments.
        if let [only] = &mut candidates[..] {
            only.push(' ');
        }
        Ok((start, candidates))
    }
}

impl Hinter for EditorHelper {
    type Hint = Greyed;

    fn hint(&self, line: &str, position: usize, _: &Context<'_>) -> Option<Greyed> {
        if position < line.len() {
            return None;
        }
        self.commands.hint(line).map(Greyed)
    }
}

impl Highlighter for EditorHelper {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Owned(format!("{}{hint}{}", FAINT[0], FAINT[1]))
    }
}

/// Whether the prompt reads another line or exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Line,
    Leave,
}

/// Installs a handler so that Ctrl-C cancels the wait for a reply instead of terminating the
/// program.
fn catch_interrupts(interrupted: Arc<AtomicBool>) -> Result<()> {
    signal_hook::flag::register(signal_hook::consts::SIGINT, interrupted)
        .map(drop)
        .map_err(|error| Failure::new(Exit::Io, format!("cannot catch Ctrl-C: {error}")))
}

/// Runs the interactive prompt until the user exits. It behaves the same for `aryavarth cli` and
/// `redis-cli`.
pub fn run(endpoint: &Endpoint, reply_format: ReplyFormat, output: &mut Output) -> Result<()> {
    let dialect = CliFlavor::Aryavarth;
    let session =
        &mut Session::new(Endpoint { dialect, ..endpoint.clone() }, RedirectPolicy::Follow, None);
    let printer = &mut Printer::new(output, reply_format, dialect, OnError::Print);
    let config = Config::builder()
        .completion_type(CompletionType::List)
        .max_history_size(history::LENGTH)
        .and_then(|config| config.history_ignore_dups(true))
        .map_err(|error| broken(&error))?
        .build();
    let mut editor: Editor<EditorHelper, FileHistory> =
        Editor::with_config(config).map_err(|error| broken(&error))?;
    // Install the Ctrl-C handler after creating the line editor, which installs a signal handler of
    // its own.
    catch_interrupts(session.interrupt_flag())?;
    let place = history_file();
    if let Some(place) = &place {
        // Ignore errors, because the history file does not exist on first use.
        let _ = editor.load_history(place);
    }
    let first = session.connect();
    report_connection(session, first, printer)?;
    editor.set_helper(Some(EditorHelper { commands: CommandDocs::default() }));
    let mut is_known = false;
    loop {
        if !is_known && let Some(commands) = session.fetch_command_docs() {
            editor.set_helper(Some(EditorHelper { commands }));
            is_known = true;
        }
        let typed = match editor.readline(&session.prompt()) {
            Ok(typed) => typed,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(broken(&error)),
        };
        // Pasted text may have several lines.
        for line in typed.lines() {
            if !line.trim().is_empty() && !history::may_contain_secret(line) {
                remember(&mut editor, line, place.as_ref());
            }
            let commands = editor.helper().map(|assistant| &assistant.commands);
            // If the command list is empty, fetch it again after a login. The server may show the
            // list only to authenticated users.
            is_known &= !(is_login(line) && commands.is_some_and(CommandDocs::is_empty));
            let next = execute_line(line, commands, session, printer)?;
            if next == Next::Leave {
                return Ok(());
            }
            if line.trim().eq_ignore_ascii_case("clear") {
                editor.clear_screen().map_err(|error| broken(&error))?;
            }
        }
    }
}

fn history_file() -> Option<PathBuf> {
    let place = history::path(|name| std::env::var_os(name))?;
    make_private_directory(place.parent()?).ok().map(|()| place)
}

fn remember(editor: &mut Editor<EditorHelper, FileHistory>, line: &str, place: Option<&PathBuf>) {
    let is_new = editor.add_history_entry(line).unwrap_or(false);
    if let Some(place) = place.filter(|_| is_new) {
        // Save the line immediately, because the terminal may be closed at any time. Errors are
        // ignored.
        let _ = editor.append_history(place);
    }
}

fn is_login(line: &str) -> bool {
    let name = line.split_whitespace().next().unwrap_or_default();
    name.eq_ignore_ascii_case("auth") || name.eq_ignore_ascii_case("hello")
}

/// Executes one input line, either locally (`help`, `exit`) or by sending it to the server.
fn execute_line(
    line: &str,
    commands: Option<&CommandDocs>,
    session: &mut Session,
    printer: &mut Printer<'_>,
) -> Result<Next> {
    let Some(words) = split(line) else {
        printer.print_notice(
            "Invalid argument(s): a quote is not closed, or not followed by a space",
        )?;
        return Ok(Next::Line);
    };
    let own = words.first().map(|word| String::from_utf8_lossy(word).to_ascii_lowercase());
    match own.as_deref() {
        None | Some("clear") => return Ok(Next::Line),
        Some("exit" | "quit") => return Ok(Next::Leave),
        Some(word) if is_help_command(word) => {
            printer.print_notice(&help(&words[1..], commands))?;
            return Ok(Next::Line);
        }
        Some(_) => {}
    }
    let (times, words) = match repeat_count(&words) {
        Some(times @ 1..) => (times, &words[1..]),
        _ => (1, &words[..]),
    };
    // Clear the interrupt flag, so that an earlier Ctrl-C at the prompt does not cancel this
    // command.
    session.was_interrupted();
    for _ in 0..times {
        if !is_ready(session, printer)? {
            break;
        }
        match session.send_and_print(words, printer) {
            Ok(WaitOutcome::Answered) if !session.was_interrupted() => {}
            Ok(_) => {
                // Starts a new line after `^C`.
                printer.print_notice("")?;
                break;
            }
            Err(failure) => {
                complain(failure, printer)?;
                break;
            }
        }
    }
    Ok(Next::Line)
}

fn help(words: &[Vec<u8>], commands: Option<&CommandDocs>) -> String {
    if words.is_empty() {
        return HELP.to_owned();
    }
    let words: Vec<_> = words.iter().map(|word| String::from_utf8_lossy(word)).collect();
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    let found = commands.and_then(|commands| commands.help(&words));
    found.unwrap_or_else(|| format!("The server has no help for {}", words.join(" ")))
}

/// Reconnects if necessary, and returns whether the next command may be sent.
fn is_ready(session: &mut Session, printer: &mut Printer<'_>) -> Result<bool> {
    let was_in_transaction = session.is_in_transaction();
    if session.is_connected() {
        return Ok(true);
    }
    let connected = session.connect();
    let is_connected = report_connection(session, connected, printer)?;
    if is_connected {
        printer.print_notice(&format!("Connected to {} again.", session.server_name()))?;
    }
    if was_in_transaction {
        printer.print_notice(
            "The transaction was lost with the old connection, and the command was not sent.",
        )?;
    }
    // A command that was meant for the lost transaction must not run outside it.
    Ok(is_connected && !was_in_transaction)
}

/// Prints any connection or authentication error, and returns whether a connection is available.
fn report_connection(
    session: &mut Session,
    connected: Result<()>,
    printer: &mut Printer<'_>,
) -> Result<bool> {
    match connected {
        Ok(()) => Ok(true),
        Err(failure) if failure.has_exit_code(Exit::Refused) => {
            complain(failure, printer)?;
            // Reconnect without credentials, so that the user can try `AUTH` manually.
            Ok(session.connect_unauthenticated().is_ok())
        }
        Err(failure) => {
            complain(failure, printer)?;
            Ok(false)
        }
    }
}

/// Prints an error without leaving the prompt.
fn complain(failure: Failure, printer: &mut Printer<'_>) -> Result<()> {
    match failure {
        Failure::Reported { message, .. } => {
            let begins = message.chars().next().map(|first| first.to_uppercase().to_string());
            let rest: String = message.chars().skip(1).collect();
            printer.print_notice(&format!("{}{rest}", begins.unwrap_or_default()))
        }
        other => Err(other),
    }
}

fn broken(error: &ReadlineError) -> Failure {
    Failure::new(Exit::Io, format!("cannot use the terminal: {error}"))
}
