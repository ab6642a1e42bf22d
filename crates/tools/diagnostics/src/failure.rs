//! The error type of command-line operations, which is printed either as text or as JSON.
//!
//! ```text
//! text:  aryavarth: no store in /tmp/x; check the directory
//!        hint: `aryavarth --dir /tmp/x set KEY VALUE` creates one
//! json:  {"error":{"kind":"no_store","message":"no store in /tmp/x; check the directory","hint":…}}
//! ```

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::process::ExitCode;

use aryavarth::Error;
use serde::Serialize;

use crate::exit::Exit;
use crate::permission;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputStyle {
    /// Human-readable text.
    Text,
    /// Machine-readable JSON, with one object per line.
    Json,
}

impl OutputStyle {
    /// Returns the output style selected by the `--json` flag.
    pub fn from_json_flag(json: bool) -> OutputStyle {
        if json { OutputStyle::Json } else { OutputStyle::Text }
    }
}

pub type Result<T> = std::result::Result<T, Failure>;

/// Why a command failed or stopped early.
#[derive(Debug)]
pub enum Failure {
    /// An error whose message still has to be printed.
    Reported {
        exit: Exit,
        /// A one-line description of the error.
        message: String,
        /// A suggested next step for the user, if the message does not already give one.
        hint: Option<String>,
    },
    /// A failure that the command's output has already explained, so nothing more is printed.
    Shown { exit: Exit },
    /// The reader closed standard output early, as `head` does. This is not treated as an error.
    ReaderGone,
}

#[derive(Serialize)]
struct Report<'a> {
    error: Body<'a>,
}

#[derive(Serialize)]
struct Body<'a> {
    kind: &'static str,
    message: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    hint: Option<&'a str>,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Into<String>) -> Failure {
        Failure::Reported { exit, message: message.into(), hint: None }
    }

    pub fn key_not_found() -> Failure {
        Failure::new(Exit::NotFound, "Key not found")
    }

    /// Creates a failure for an I/O error that occurred during `operation` on a user-specified
    /// file.
    pub fn from_file_error(operation: &str, path: &Path, source: &io::Error) -> Failure {
        let exit = match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Exit::DiskFull,
            _ => Exit::Io,
        };
        Failure::new(exit, format!("cannot {operation} {}: {source}", path.display()))
    }

    pub fn has_exit_code(&self, code: Exit) -> bool {
        matches!(self, Failure::Reported { exit, .. } | Failure::Shown { exit } if *exit == code)
    }

    /// Adds a prefix to the message.
    pub fn with_prefix(mut self, prefix: &str) -> Failure {
        if let Failure::Reported { message, .. } = &mut self {
            *message = format!("{prefix}: {message}");
        }
        self
    }

    /// Marks the failure as occurring after the partial progress described by `progress`. Because
    /// data has already changed, `Unreachable` becomes `OutcomeUnknown`.
    pub fn with_partial_progress(mut self, progress: &str) -> Failure {
        if let Failure::Reported { exit: exit @ Exit::Unreachable, .. } = &mut self {
            *exit = Exit::OutcomeUnknown;
        }
        self.with_prefix(&format!("after {progress}"))
    }

    /// Sets `advice` as the hint if the failure's exit code is `exit_code`.
    pub fn with_hint_if_exit_code(mut self, exit_code: Exit, advice: impl Into<String>) -> Failure {
        if let Failure::Reported { exit, hint, .. } = &mut self
            && *exit == exit_code
        {
            *hint = Some(advice.into());
        }
        self
    }

    /// Sets `advice` as the hint if the failure's exit code is `exit_code` and it has no hint yet.
    pub fn with_default_hint_if_exit_code(
        self,
        exit_code: Exit,
        advice: impl Into<String>,
    ) -> Failure {
        match self {
            Failure::Reported { hint: Some(_), .. } => self,
            bare => bare.with_hint_if_exit_code(exit_code, advice),
        }
    }

    /// Returns the exit code without printing anything.
    pub fn exit_code(&self) -> ExitCode {
        match self {
            Failure::Reported { exit, .. } | Failure::Shown { exit } => ExitCode::from(exit.code()),
            Failure::ReaderGone => ExitCode::SUCCESS,
        }
    }

    /// Prints the error to standard error and returns the exit code.
    pub fn report(&self, style: OutputStyle) -> ExitCode {
        let (exit, message, hint) = match self {
            Failure::Reported { exit, message, hint } => (exit, message, hint),
            Failure::Shown { exit } => return ExitCode::from(exit.code()),
            Failure::ReaderGone => return ExitCode::SUCCESS,
        };
        let hint = hint.as_deref();
        let text = match style {
            OutputStyle::Json => json(*exit, message, hint),
            // Do not prefix the program's name, because scripts depend on the exact text of this
            // line.
            OutputStyle::Text if *exit == Exit::NotFound => message.clone(),
            OutputStyle::Text => {
                let hint = hint.map_or_else(String::new, |hint| format!("\nhint: {hint}"));
                format!("aryavarth: {message}{hint}")
            }
        };
        print_to_stderr(&text);
        ExitCode::from(exit.code())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let exit = match &error {
            Error::Corrupt { .. } | Error::Kvs1 { .. } | Error::UnfinishedCopy { .. } => {
                Exit::Corrupt
            }
            Error::Locked { .. } => Exit::Locked,
            Error::DiskFull { .. } | Error::CopyTooLarge { .. } => Exit::DiskFull,
            Error::OutcomeUnknown { .. } => Exit::OutcomeUnknown,
            Error::NoStore { .. } => Exit::NoStore,
            Error::TooLarge { .. } => Exit::Input,
            Error::InvalidOption { .. }
            | Error::KeyspaceKind { .. }
            | Error::WrongKind { .. }
            | Error::DefaultKeyspace => Exit::Usage,
            Error::NotEmpty { .. } | Error::ForeignFiles { .. } | Error::TwoStores { .. } => {
                Exit::NotEmpty
            }
            Error::NewerFormat { .. } => Exit::NewerFormat,
            Error::Fenced { .. } => Exit::Fenced,
            _ => Exit::Io,
        };
        let failure = Failure::new(exit, error.to_string());
        match permission::permission_hint(&error) {
            Some(advice) => failure.with_hint_if_exit_code(exit, advice),
            None => failure,
        }
    }
}

/// Describes the location and kind of a corruption, omitting the recovery advice.
pub fn describe_corruption(error: &Error) -> String {
    match error {
        Error::Corrupt { path, offset, detail } => {
            format!("{} offset {offset}: {detail}", path.display())
        }
        Error::Kvs1 { path, line, detail } => {
            format!("{} line {line}: not a KVS1 record: {detail}", path.display())
        }
        other => other.to_string(),
    }
}

/// Prints a warning to standard error.
pub fn warn(style: OutputStyle, exit: Exit, message: &str) {
    print_to_stderr(&match style {
        OutputStyle::Json => {
            let body = Body { kind: exit.json_error_kind(), message, hint: None };
            serde_json::json!({ "warning": body }).to_string()
        }
        OutputStyle::Text => format!("aryavarth: warning: {message}"),
    });
}

/// Prints a usage error, or the requested help or version text, and returns the exit code.
pub fn report_usage_error(error: &clap::Error) -> ExitCode {
    let wants_json = std::env::args_os().any(|argument| argument == "--json");
    if error.use_stderr() && wants_json {
        print_to_stderr(&json(Exit::Usage, &first_paragraph(&error.render().to_string()), None));
    } else {
        // If printing fails, there is no way to report it.
        let _ = error.print();
    }
    ExitCode::from(if error.use_stderr() { Exit::Usage } else { Exit::Done }.code())
}

/// Returns the lines of a clap error that precede the usage text, joined into one line.
fn first_paragraph(text: &str) -> String {
    let lines: Vec<&str> =
        text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
    lines.join(" ").trim_start_matches("error: ").to_owned()
}

fn json(exit: Exit, message: &str, hint: Option<&str>) -> String {
    let report = Report { error: Body { kind: exit.json_error_kind(), message, hint } };
    serde_json::to_string(&report).expect("two strings are always JSON")
}

/// Prints a line to standard error.
pub fn print_to_stderr(text: &str) {
    let mut stderr = io::stderr().lock();
    // If printing fails, there is no way to report it.
    let _ = writeln!(stderr, "{text}");
}

/// Returns whether standard error is a terminal, in which case progress bars are useful.
pub fn stderr_is_terminal() -> bool {
    io::stderr().is_terminal()
}
