//! Runs commands non-interactively, either one from the command line or one per line of standard
//! input.

use std::time::Duration;

use super::printer::Printer;
use super::session::Session;
use super::words::{repeat_count, split_bytes};
use crate::arguments::RepeatCount;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{FileArg, InputFile};
use crate::remote::dialect::{CliFlavor, print_error_line};

/// Maximum length of a line of standard input, in bytes: the longest value, with every byte
/// escaped.
const MAX_LINE_LENGTH: usize = 4 * aryavarth::limits::MAX_VALUE_LENGTH + (1 << 20);

pub struct BatchRunner<'a> {
    pub session: Session,
    pub printer: Printer<'a>,
    /// The delay before each repetition of a command.
    pub interval: Duration,
}

impl BatchRunner<'_> {
    /// Sends a command the requested number of times, connecting first if necessary.
    pub fn run_repeatedly(&mut self, words: &[Vec<u8>], repeat: RepeatCount) -> Result<()> {
        for sent in (0..).take_while(|sent| repeat != RepeatCount::Times(*sent)) {
            if sent > 0 {
                std::thread::sleep(self.interval);
            }
            self.session.send_and_print(words, &mut self.printer)?;
        }
        Ok(())
    }

    /// Runs each line of standard input. Fails with [`Exit::Input`] if a line within a transaction
    /// is invalid.
    pub fn run_stdin_lines(&mut self) -> Result<()> {
        let connected = self.session.connect();
        self.tolerate(connected)?;
        let mut source = InputFile::open(&FileArg::Standard)?;
        let mut line = Vec::new();
        let mut number = 0_u64;
        while source.read_line(&mut line, MAX_LINE_LENGTH)? {
            number += 1;
            match split_bytes(&line) {
                Some(words) if words.is_empty() => {}
                Some(words) if is_exit_command(&words) => break,
                Some(words) => self.line(&words)?,
                // Stop rather than run a transaction with a command missing. The server discards it
                // when the connection closes.
                None if self.session.is_in_transaction() => {
                    let problem = "a quote is not closed; the transaction was not run";
                    return Err(Failure::new(Exit::Input, format!("<stdin>:{number}: {problem}")));
                }
                None => self.printer.print_skipped_line(number)?,
            }
        }
        Ok(())
    }

    fn line(&mut self, words: &[Vec<u8>]) -> Result<()> {
        let outcome = match repeat_count(words)
            .filter(|_| self.session.dialect() == CliFlavor::RedisCli)
        {
            Some(times @ 1..) => {
                self.run_repeatedly(&words[1..], RepeatCount::Times(times.unsigned_abs()))
            }
            Some(_) => self.printer.print_notice("Invalid redis-cli repeat command option value."),
            None => self.run_repeatedly(words, RepeatCount::Times(1)),
        };
        self.tolerate(outcome)
    }

    /// In `redis-cli` mode, prints a failure and suppresses it, so that processing continues with
    /// the next line.
    fn tolerate(&self, outcome: Result<()>) -> Result<()> {
        match outcome {
            Err(Failure::Reported { message, .. })
                if self.session.dialect() == CliFlavor::RedisCli =>
            {
                print_error_line(&message);
                Ok(())
            }
            outcome => outcome,
        }
    }
}

fn is_exit_command(words: &[Vec<u8>]) -> bool {
    let is = |name: &str| words[0].eq_ignore_ascii_case(name.as_bytes());
    words.len() == 1 && (is("exit") || is("quit"))
}
