//! The modes that act as a replica. `--rdb` and `--functions-rdb` save the server's RDB file, while
//! `--replica` discards it and prints the commands that follow.

use std::io::{self, BufRead, Read, Write};
use std::path::Path;

use aryavarth_client::RdbLength;
use aryavarth_resp::{Value, cmd};

use super::options::Options;
use super::{failure, files, print_error_line};
use crate::failure::Result;
use crate::output::Output;
use crate::remote::{CliFlavor, CommandAccess, ServerConnection};
use crate::repl::ReplyFormat;

/// Length in bytes of the marker that terminates an RDB transfer of unknown size.
const MARK_LENGTH: usize = 40;

/// Saves an RDB file, or writes it to standard output if the path is `-`.
pub fn save(options: &Options, path: &Path, is_functions_only: bool) -> Result<()> {
    let mut link = options.endpoint.connect()?;
    announce(&mut link, "capa", "eof")?;
    announce(&mut link, "rdb-only", "1")?;
    if is_functions_only && !announce(&mut link, "rdb-filter-only", "functions")? {
        return Err(failure("The server cannot send an RDB file with functions only"));
    }
    let name = path.display();
    let end = begin(&mut link)?;
    match &end {
        RdbLength::Bytes(length) => {
            print_error_line(&format!("Saving an RDB file of {length} bytes as '{name}'"));
        }
        RdbLength::Until(_) => print_error_line(&format!("Saving an RDB file as '{name}'")),
    }
    let wrong = |error: io::Error| failure(format!("Cannot write '{name}': {error}"));
    let written = if path == Path::new("-") {
        copy(&mut link, end, &mut io::stdout().lock())?
    } else {
        let mut file = files::create(path).map_err(wrong)?;
        let written = copy(&mut link, end, &mut file)?;
        file.sync_all().map_err(wrong)?;
        written
    };
    print_error_line(&format!("Transfer finished with success after {written} bytes"));
    Ok(())
}

/// Prints the commands that a server sends to its replicas, as CSV.
pub fn print_replication_stream(options: &Options, output: &mut Output) -> Result<()> {
    let mut link = options.endpoint.connect()?;
    announce(&mut link, "capa", "eof")?;
    announce(&mut link, "rdb-filter-only", "")?;
    let end = begin(&mut link)?;
    let dropped = copy(&mut link, end, &mut io::sink())?;
    print_error_line(&format!("Skipped an RDB file of {dropped} bytes. The commands follow."));
    loop {
        let value = link
            .receive()
            .map_err(|broken| link.connection_lost_error(&broken, CommandAccess::Reads))?;
        output.write_bytes(&ReplyFormat::Csv.format_reply(&value, &[], CliFlavor::RedisCli))?;
        output.flush()?;
    }
}

/// Sends `REPLCONF name value`, and returns whether the server accepted it.
fn announce(link: &mut ServerConnection, name: &str, value: &str) -> Result<bool> {
    print_error_line(&format!("sending REPLCONF {name} {value}"));
    let reply = link.try_query(&cmd("REPLCONF").arg(name).arg(value), CommandAccess::Reads)?;
    if let Value::Error(error) = &reply {
        print_error_line(&format!("REPLCONF {name} error: {error}"));
    }
    Ok(reply.is_ok())
}

fn begin(link: &mut ServerConnection) -> Result<RdbLength> {
    link.send(b"SYNC\r\n")
        .map_err(|broken| link.connection_lost_error(&broken, CommandAccess::Reads))?;
    let line = match link.connection().read_nonempty_line() {
        Ok(line) => line,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => String::new(),
        Err(error) => {
            return Err(failure(format!("Cannot read the reply to SYNC: {error}")));
        }
    };
    let has_end =
        |end: &RdbLength| !matches!(end, RdbLength::Until(mark) if mark.len() != MARK_LENGTH);
    RdbLength::parse(&line)
        .filter(has_end)
        .ok_or_else(|| failure(format!("SYNC with master failed: {line}")))
}

/// Copies the RDB file and returns its length.
fn copy(link: &mut ServerConnection, end: RdbLength, target: &mut impl Write) -> Result<u64> {
    let wrong = |error: io::Error| failure(format!("Error transferring the RDB file: {error}"));
    let short = || failure("Error: Server closed the connection within the RDB file");
    let mark = match end {
        RdbLength::Bytes(length) => {
            let copied = io::copy(&mut link.connection().take(length), target).map_err(wrong)?;
            return if copied == length { Ok(copied) } else { Err(short()) };
        }
        RdbLength::Until(mark) => mark,
    };
    // Hold back the trailing bytes of each read, because they may be part of the end marker.
    let mut held = Vec::new();
    let mut written = 0;
    loop {
        let bytes = link.connection().fill_buf().map_err(wrong)?;
        if bytes.is_empty() {
            return Err(short());
        }
        let read = bytes.len();
        held.extend_from_slice(bytes);
        link.connection().consume(read);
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
