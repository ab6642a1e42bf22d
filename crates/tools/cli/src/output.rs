//! Writes command results to standard output, as text or JSON.
//!
//! With `--json`, each result is a JSON object on its own line. In text mode, only the output of
//! `get`, `list`, `count`, `log` and `export` is stable across releases.

use std::io::{self, BufWriter, Write};

use indicatif::HumanCount;
use serde::Serialize;

pub use aryavarth_diagnostics::failure::OutputStyle;

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::spool::Spool;

pub struct Output {
    style: OutputStyle,
    out: BufWriter<Spool>,
}

impl Output {
    pub fn new(style: OutputStyle) -> Output {
        Output { style, out: BufWriter::with_capacity(64 << 10, Spool::new()) }
    }

    pub fn style(&self) -> OutputStyle {
        self.style
    }

    /// Writes raw bytes. Like the other output methods, fails with [`Failure::ReaderGone`] if the
    /// reader has closed the pipe.
    pub fn write_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.out.write_all(bytes).map_err(|error| broken(&error))
    }

    pub fn write_line(&mut self, text: &str) -> Result<()> {
        self.write_bytes(text.as_bytes())?;
        self.write_bytes(b"\n")
    }

    pub fn write_json(&mut self, value: &impl Serialize) -> Result<()> {
        self.write_line(&to_json(value))
    }

    /// Prints either `json` or `text`, depending on the output style.
    pub fn print_result(&mut self, json: &impl Serialize, text: &str) -> Result<()> {
        match self.style {
            OutputStyle::Json => self.write_json(json),
            OutputStyle::Text => self.write_line(text),
        }
    }

    /// Blocks until all buffered output has been written. Do not call this while a store is open,
    /// because the reading process may be waiting for that store's lock.
    pub fn flush(&mut self) -> Result<()> {
        self.out.flush().map_err(|error| broken(&error))
    }
}

pub fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("our own types are always JSON")
}

/// Formats a count with a correctly pluralized noun, such as "1 record" or "2,000 records".
pub fn pluralize(number: u64, thing: &str) -> String {
    let (thing, plural) = match thing.strip_suffix("ary") {
        _ if number == 1 => (thing, ""),
        Some(stem) => (stem, "aries"),
        None if thing.ends_with("index") => (thing, "es"),
        None => (thing, "s"),
    };
    format!("{} {thing}{plural}", HumanCount(number))
}

fn broken(error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::ReaderGone,
        io::ErrorKind::StorageFull => {
            Failure::new(Exit::DiskFull, format!("cannot write the output: {error}"))
        }
        _ => Failure::new(Exit::Io, format!("cannot write the output: {error}")),
    }
}
