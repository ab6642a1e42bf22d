//! Prints server replies and informational messages.

use std::io::{self, IsTerminal};

use aryavarth_client::NodeAddress;
use aryavarth_resp::{ErrorReply, Value};

use super::forms::ReplyFormat;
use super::render::escape_control_chars;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::Output;
use crate::remote::CliFlavor;

/// How the printer handles an error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnError {
    Print,
    /// Treat the error reply as a failure of the whole program.
    Fail,
}

pub struct Printer<'a> {
    output: &'a mut Output,
    form: ReplyFormat,
    dialect: CliFlavor,
    on_error: OnError,
    /// Whether a reply was an error, or a line was skipped.
    has_failed: bool,
}

impl<'a> Printer<'a> {
    pub fn new(
        output: &'a mut Output,
        form: ReplyFormat,
        dialect: CliFlavor,
        on_error: OnError,
    ) -> Self {
        Printer { output, form, dialect, on_error, has_failed: false }
    }

    /// Prints a reply to the command `words`.
    pub(super) fn print_reply(&mut self, value: &Value, words: &[Vec<u8>]) -> Result<()> {
        if let (Value::Error(error), OnError::Fail) = (value, self.on_error) {
            return Err(Failure::new(Exit::NotFound, error.to_string()));
        }
        self.has_failed |= has_error(value);
        let mut bytes = self.form.format_reply(value, words, self.dialect);
        if self.dialect == CliFlavor::Aryavarth && self.is_raw() && io::stdout().is_terminal() {
            bytes = escape_control_chars(&bytes);
        }
        self.output.write_bytes(&bytes)?;
        self.output.flush()
    }

    pub(super) fn print_notice(&mut self, text: &str) -> Result<()> {
        self.output.write_line(text)?;
        self.output.flush()
    }

    pub(super) fn print_redirect(
        &mut self,
        moved: &ErrorReply,
        target: &NodeAddress,
    ) -> Result<()> {
        if self.dialect != CliFlavor::RedisCli || self.form != ReplyFormat::Formatted {
            return Ok(());
        }
        let slot = moved.details().and_then(|details| details.split(' ').next());
        let slot = slot.unwrap_or_default();
        let host = &target.host;
        let port = target.port;
        self.print_notice(&format!("-> Redirected to slot [{slot}] located at {host}:{port}"))
    }

    pub(super) fn print_subscribe_notice(&mut self) -> Result<()> {
        if self.dialect != CliFlavor::RedisCli || self.is_raw() {
            return Ok(());
        }
        self.print_notice("Reading messages... (press Ctrl-C to quit)")
    }

    /// Reports that line `line_number` of standard input was skipped because of an unclosed quote.
    pub(super) fn print_skipped_line(&mut self, line_number: u64) -> Result<()> {
        self.has_failed = true;
        if self.dialect == CliFlavor::RedisCli {
            return self.print_notice("Invalid argument(s)");
        }
        let message = format!("<stdin>:{line_number}: a quote is not closed; line skipped");
        warn(self.output.style(), Exit::Input, &message);
        Ok(())
    }

    /// Fails with [`Exit::NotFound`] if a reply was an error, or a line was skipped.
    pub fn exit_status(&self) -> Result<()> {
        if self.has_failed { Err(Failure::Shown { exit: Exit::NotFound }) } else { Ok(()) }
    }

    fn is_raw(&self) -> bool {
        matches!(self.form, ReplyFormat::Raw { .. })
    }
}

/// Returns whether a reply is an error or contains one, as the reply to `EXEC` can.
fn has_error(value: &Value) -> bool {
    match value {
        Value::Error(_) => true,
        Value::Array(values) => values.iter().any(has_error),
        _ => false,
    }
}
