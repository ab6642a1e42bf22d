//! Runs commands given as arguments, on standard input, or as a script with `--eval`.

use std::io::Read;
use std::path::Path;

use super::options::{Options, StdinArgument};
use super::{failure, files, os_error_text};
use crate::failure::Result;
use crate::output::Output;
use crate::remote::CliFlavor;
use crate::repl::{BatchRunner, Printer, Session};

pub fn batch_runner<'a>(options: &Options, output: &'a mut Output) -> BatchRunner<'a> {
    BatchRunner {
        session: Session::new(options.endpoint.clone(), options.on_moved, None),
        printer: Printer::new(output, options.form.clone(), CliFlavor::RedisCli, options.on_error),
        interval: options.interval,
    }
}

/// Sends the command given on the command line, as many times as `-r` requests.
pub fn run_single_command(options: &Options, words: &[Vec<u8>], output: &mut Output) -> Result<()> {
    let mut words = words.to_vec();
    match &options.from_input {
        None => {}
        Some(StdinArgument::Last) => words.push(standard_input()?),
        Some(StdinArgument::Tagged(tag)) => match words.iter_mut().find(|word| *word == tag) {
            Some(word) => *word = standard_input()?,
            None => return Err(failure("Using -X option but stdin tag not match.")),
        },
    }
    batch_runner(options, output).run_repeatedly(&words, options.repeat)
}

/// Runs a script: `--eval FILE KEY … , ARGUMENT …`.
pub fn eval(options: &Options, file: &Path, words: &[Vec<u8>], output: &mut Output) -> Result<()> {
    let script = files::read(file).map_err(|error| {
        let reason = os_error_text(&error);
        failure(format!("Can't open file '{}': {reason}", file.display()))
    })?;
    let keys = words.iter().position(|word| word == b",").unwrap_or(words.len());
    let mut command = vec![b"EVAL".to_vec(), script, keys.to_string().into_bytes()];
    command.extend(words.iter().filter(|word| *word != b",").cloned());
    batch_runner(options, output).run_repeatedly(&command, options.repeat)
}

fn standard_input() -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = std::io::stdin().lock().read_to_end(&mut bytes);
    read.map_err(|error| failure(format!("Error reading standard input: {error}")))?;
    Ok(bytes)
}
