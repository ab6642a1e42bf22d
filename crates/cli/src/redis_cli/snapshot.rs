//! `--rdb` and `--functions-rdb`: a snapshot from the server. `--replica`: the snapshot is dropped, and the
//! commands after it are printed.
//!
//! ```text
//! SYNC ─▶ $<length>\r\n <snapshot>          or $EOF:<40 bytes>\r\n <snapshot> <the same 40 bytes>
//! ```
//!
//! Newlines before are heartbeats of a server that still prepares the snapshot.

use std::io::{self, BufRead, Read, Write};
use std::path::Path;

use aryavarth_resp::{Value, cmd};

use super::connection::Connection;
use super::options::Options;
use super::{complain, failure, files};
use crate::failure::Result;
use crate::output::Output;

/// Length of the mark at the end of a snapshot of unknown length.
const MARK_LENGTH: usize = 40;
/// Longest line before a snapshot, in bytes.
const MAX_LINE: u64 = 4096;

/// The end of the snapshot.
enum End {
    Length(u64),
    Mark(Vec<u8>),
}

/// Writes a snapshot to a file, or to standard output if the path is `-`.
pub fn save(options: &Options, path: &Path, is_functions_only: bool) -> Result<()> {
    let mut connection = Connection::open(options)?;
    announce(&mut connection, "capa", "eof")?;
    announce(&mut connection, "rdb-only", "1")?;
    if is_functions_only && !announce(&mut connection, "rdb-filter-only", "functions")? {
        return Err(failure("The server does not support snapshots of functions only"));
    }
    let name = path.display();
    let end = begin(&mut connection)?;
    match &end {
        End::Length(length) => {
            complain(&format!("SYNC sent to master, writing {length} bytes to '{name}'"));
        }
        End::Mark(_) => complain(&format!(
            "SYNC sent to master, writing bytes of bulk transfer until EOF marker to '{name}'"
        )),
    }
    let wrong = |error: io::Error| failure(format!("Error writing data to file '{name}': {error}"));
    let written = if path == Path::new("-") {
        copy(&mut connection, end, &mut io::stdout().lock())?
    } else {
        let mut file = files::create(path).map_err(wrong)?;
        let written = copy(&mut connection, end, &mut file)?;
        file.sync_all().map_err(wrong)?;
        written
    };
    complain(&format!("Transfer finished with success after {written} bytes"));
    Ok(())
}

/// Prints the commands that a server sends to its replicas, as CSV.
pub fn follow(options: &Options, output: &mut Output) -> Result<()> {
    let mut connection = Connection::open(options)?;
    announce(&mut connection, "capa", "eof")?;
    announce(&mut connection, "rdb-filter-only", "")?;
    let end = begin(&mut connection)?;
    let dropped = copy(&mut connection, end, &mut io::sink())?;
    complain(&format!("SYNC done after {dropped} bytes. Logging commands from master."));
    loop {
        let value = connection.receive()?;
        output.bytes(&super::forms::Form::Csv.show(&value, &[]))?;
        output.flush()?;
    }
}

/// Whether the server understands an announcement of a replica.
fn announce(connection: &mut Connection, name: &str, value: &str) -> Result<bool> {
    complain(&format!("sending REPLCONF {name} {value}"));
    let reply = connection.ask(cmd("REPLCONF").arg(name).arg(value))?;
    if let Value::Error(error) = &reply {
        complain(&format!("REPLCONF {name} error: {error}"));
    }
    Ok(reply.is_ok())
}

fn begin(connection: &mut Connection) -> Result<End> {
    connection.send(b"SYNC\r\n")?;
    loop {
        let mut line = Vec::new();
        let read = connection.wire().take(MAX_LINE).read_until(b'\n', &mut line);
        read.map_err(|error| failure(format!("Error reading bulk length while SYNCing: {error}")))?;
        let is_open = !line.is_empty();
        let line = String::from_utf8_lossy(&line).trim_end().to_owned();
        if let Some(mark) = line.strip_prefix("$EOF:").filter(|mark| mark.len() == MARK_LENGTH) {
            return Ok(End::Mark(mark.as_bytes().to_vec()));
        }
        match line.strip_prefix('$').map(str::parse) {
            Some(Ok(length)) => return Ok(End::Length(length)),
            None if line.is_empty() && is_open => {}
            _ => return Err(failure(format!("SYNC with master failed: {line}"))),
        }
    }
}

/// Copies the snapshot and returns its length.
fn copy(connection: &mut Connection, end: End, target: &mut impl Write) -> Result<u64> {
    let wrong = |error: io::Error| failure(format!("Error transferring the snapshot: {error}"));
    let short = || failure("Error: Server closed the connection within the snapshot");
    let mark = match end {
        End::Length(length) => {
            let copied = io::copy(&mut connection.wire().take(length), target).map_err(wrong)?;
            return if copied == length { Ok(copied) } else { Err(short()) };
        }
        End::Mark(mark) => mark,
    };
    // The last bytes are held back, as they may be the mark.
    let (mut held, mut written) = (Vec::new(), 0);
    loop {
        let bytes = connection.wire().fill_buf().map_err(wrong)?;
        if bytes.is_empty() {
            return Err(short());
        }
        let read = bytes.len();
        held.extend_from_slice(bytes);
        connection.wire().consume(read);
        let certain = held.len().saturating_sub(MARK_LENGTH);
        let is_end = held.ends_with(&mark);
        target.write_all(&held[..certain]).map_err(wrong)?;
        written += certain as u64;
        held.drain(..certain);
        if is_end {
            return Ok(written);
        }
    }
}
