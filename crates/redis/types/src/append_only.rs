//! Reads Redis append-only files (AOF): both the manifest that lists them and the commands they
//! contain.
//!
//! ```text
//!  appendonlydir/appendonly.aof.manifest
//!    file appendonly.aof.2.base.rdb seq 2 type b      an RDB file, or commands
//!    file appendonly.aof.5.incr.aof seq 5 type i      later commands: *3 $3 SET $1 k $1 v …
//!    file appendonly.aof.4.incr.aof seq 4 type h      replaced by the base: ignored
//! ```
//!
//! Releases before Redis 7.0 use a single file, which may start with an RDB preamble.

use std::io::{self, BufRead, Read};

use aryavarth_resp::{Limits, split_inline};

use crate::integer;

/// Longest header line of a command, in bytes.
const MAX_LINE_LENGTH: u64 = 64 << 10;
/// Maximum number of bytes preallocated for an argument before its contents have been read.
const FIRST_CAPACITY: u64 = 1 << 20;
/// Approximate memory overhead of an argument in the server, in bytes.
const ARGUMENT_OVERHEAD: u64 = 32;

/// Returns the file names in an AOF manifest, in load order. Returns `None` if the manifest is
/// malformed or names a file outside its directory.
pub fn manifest_file_names(text: &str) -> Option<Vec<String>> {
    let mut base = Vec::new();
    let mut later = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut words = Vec::new();
        split_inline(line.as_bytes(), |word| {
            words.push(String::from_utf8_lossy(word).into_owned())
        })
        .ok()?;
        let value = |name: &str| {
            words.chunks_exact(2).find(|pair| pair[0] == name).map(|pair| pair[1].as_str())
        };
        let name = value("file")?;
        let number = value("seq")?.parse::<u64>().ok()?;
        if name.contains('/') || name.is_empty() {
            return None;
        }
        match value("type")? {
            "b" => base.push(name.to_owned()),
            "i" => later.push((number, name.to_owned())),
            "h" => {}
            _ => return None,
        }
    }
    later.sort();
    (base.len() <= 1)
        .then(|| base.into_iter().chain(later.into_iter().map(|(_, name)| name)).collect())
}

/// An error that prevents reading the rest of an append-only file.
#[derive(Debug, thiserror::Error)]
pub enum AofReadError {
    /// The file ends within a command or a transaction that begins at `offset`.
    #[error("truncated at offset {offset}")]
    Truncated { offset: u64 },
    #[error("corrupt at offset {offset}")]
    Corrupt { offset: u64 },
    #[error("the command or transaction at offset {offset} needs more memory than there is")]
    TooLong { offset: u64 },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads commands and whole transactions from an append-only file.
pub struct AofCommandReader<R> {
    from: R,
    offset: u64,
    /// The file offset of the `MULTI` that opened the current transaction, if any.
    transaction: Option<u64>,
    /// Maximum memory for a command or a transaction, in bytes.
    memory: u64,
}

impl<R: BufRead> AofCommandReader<R> {
    /// Creates a reader over `reader`, which is already positioned at `offset` in the file.
    pub fn new(reader: R, offset: u64) -> AofCommandReader<R> {
        AofCommandReader { from: reader, offset, transaction: None, memory: u64::MAX }
    }

    /// Sets a memory limit. A command or transaction that needs more than `max_bytes` bytes is
    /// rejected before it is read in full.
    pub fn with_memory_limit(self, max_bytes: u64) -> AofCommandReader<R> {
        AofCommandReader { memory: max_bytes, ..self }
    }

    /// Returns the underlying reader.
    pub fn get_mut(&mut self) -> &mut R {
        &mut self.from
    }

    /// Returns the file offset of the next command.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Appends the next command, or a whole transaction, to `out` in its RESP encoding. Returns the
    /// number of commands read, which is 0 at the end of the file.
    ///
    /// # Errors
    /// Returns an [`AofReadError`] if the command cannot be read. The reader is unusable
    /// afterwards.
    pub fn read_next_command(&mut self, out: &mut Vec<u8>) -> Result<u64, AofReadError> {
        let mut commands = 0;
        let start = out.len();
        let mut room = self.memory;
        loop {
            let begin = self.offset;
            let read = match self.command(out, &mut room) {
                Ok(None) if self.transaction.is_none() => return Ok(commands),
                Ok(None) => Err(AofReadError::Truncated { offset: begin }),
                read => read,
            };
            match read {
                Ok(name) => {
                    let is = |word: &[u8]| {
                        name.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(word))
                    };
                    commands += 1;
                    if is(b"MULTI") {
                        self.transaction = Some(begin);
                    } else if is(b"EXEC") {
                        self.transaction = None;
                    }
                    if self.transaction.is_none() {
                        return Ok(commands);
                    }
                }
                Err(error) => {
                    out.truncate(start);
                    return Err(match (error, self.transaction) {
                        (AofReadError::Truncated { .. }, Some(offset)) => {
                            AofReadError::Truncated { offset }
                        }
                        (error, _) => error,
                    });
                }
            }
        }
    }

    /// Appends the next command to `out` and returns its name, or `None` at the end of the file.
    fn command(
        &mut self,
        out: &mut Vec<u8>,
        room: &mut u64,
    ) -> Result<Option<Vec<u8>>, AofReadError> {
        let begin = self.offset;
        let truncated = AofReadError::Truncated { offset: begin };
        let corrupt = || AofReadError::Corrupt { offset: begin };
        let mut line = Vec::new();
        loop {
            self.line(&mut line)?;
            match line.first() {
                None => return Ok(None),
                // Skip timestamp annotations.
                Some(b'#') if line.ends_with(b"\n") => line.clear(),
                // Zero bytes count as truncation, because a power failure can leave them at the end
                // of the file.
                Some(b'*' | b'#' | 0) if !line.ends_with(b"\r\n") => return Err(truncated),
                Some(b'*') => break,
                Some(_) => return Err(corrupt()),
            }
        }
        let words = number(&line[1..], Limits::REPLAYED.arguments);
        let words = words.filter(|words| *words > 0).ok_or_else(corrupt)?;
        out.extend_from_slice(&line);
        let mut name = Vec::new();
        for word in 0..words {
            line.clear();
            self.line(&mut line)?;
            if !line.ends_with(b"\r\n") {
                return Err(truncated);
            }
            let length = line.strip_prefix(b"$").and_then(|it| number(it, Limits::REPLAYED.bulk));
            let length = length.ok_or_else(corrupt)?;
            let too_long = AofReadError::TooLong { offset: self.transaction.unwrap_or(begin) };
            *room = room.checked_sub(length + ARGUMENT_OVERHEAD).ok_or(too_long)?;
            let header = out.len();
            out.extend_from_slice(&line);
            let start = out.len();
            out.reserve(length.min(FIRST_CAPACITY) as usize);
            let read = self.from.by_ref().take(length + 2).read_to_end(out)? as u64;
            self.offset += read;
            if read < length + 2 {
                return Err(truncated);
            }
            if !out.ends_with(b"\r\n") {
                return Err(corrupt());
            }
            if word == 0 {
                name = out[start..out.len() - 2].to_vec();
                // Redis 8 writes the commands for search indexes under their internal names.
                if name.starts_with(b"_FT.") {
                    out.splice(header..=start, format!("${}\r\n", length - 1).into_bytes());
                }
            }
        }
        Ok(Some(name))
    }

    fn line(&mut self, line: &mut Vec<u8>) -> io::Result<()> {
        let read = self.from.by_ref().take(MAX_LINE_LENGTH).read_until(b'\n', line)?;
        self.offset += read as u64;
        Ok(())
    }
}

/// Parses the number in a RESP header line. This must accept exactly the same numbers as the
/// server's request parser, which parses the line again later.
fn number(text: &[u8], most: usize) -> Option<u64> {
    let number = integer::parse_i64(text.strip_suffix(b"\r\n")?)?;
    u64::try_from(number).ok().filter(|number| *number <= most as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: &str = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
    const MULTI: &str = "*1\r\n$5\r\nMULTI\r\n";
    const EXEC: &str = "*1\r\n$4\r\nEXEC\r\n";

    /// Reads a whole file. Returns the concatenated commands, their count, and the error that
    /// stopped reading, if any.
    fn read(file: &str) -> (String, u64, Option<String>) {
        let mut commands = AofCommandReader::new(file.as_bytes(), 0);
        let mut out = Vec::new();
        let mut count = 0;
        loop {
            match commands.read_next_command(&mut out) {
                Ok(0) => return (String::from_utf8(out).unwrap(), count, None),
                Ok(read) => count += read,
                Err(error) => {
                    return (String::from_utf8(out).unwrap(), count, Some(error.to_string()));
                }
            }
        }
    }

    #[test]
    fn commands_are_read_without_time_stamps() {
        let file = format!("#TS:1766370000\r\n{SET}{MULTI}{SET}{EXEC}");
        assert_eq!(read(&file), (format!("{SET}{MULTI}{SET}{EXEC}"), 4, None));
        assert_eq!(read(""), (String::new(), 0, None));
    }

    #[test]
    fn a_truncated_end_is_found_at_every_length() {
        let file = format!("{SET}{MULTI}{SET}{EXEC}");
        for length in 1..file.len() {
            let (commands, count, error) = read(&file[..length]);
            let whole = if length < SET.len() { 0 } else { 1 };
            assert_eq!((commands, count), (SET.repeat(whole), whole as u64), "{length}");
            let is_whole = length == SET.len();
            assert_eq!(error.is_none(), is_whole, "{length}: {error:?}");
            assert!(error.is_none_or(|error| error.starts_with("truncated")), "{length}");
        }
    }

    #[test]
    fn corrupt_commands_are_refused() {
        for file in ["SET k v\r\n", "*0\r\n", "*x\r\n", "*1\r\n:1\r\n", "*1\r\n$1\r\nabc\r\n"] {
            assert_eq!(read(file).2.unwrap(), "corrupt at offset 0", "{file:?}");
        }
        assert_eq!(read("<html>\n").2.unwrap(), "corrupt at offset 0");
        let late = format!("{SET}*1\r\n$-1\r\n");
        assert_eq!(read(&late).2.unwrap(), format!("corrupt at offset {}", SET.len()));
    }

    #[test]
    fn lengths_that_the_server_would_refuse_are_corrupt() {
        for length in ["18446744073709551614", "18446744073709551615", "2147483649", "+1", "01"] {
            for file in [format!("*1\r\n${length}\r\na\r\n"), format!("*{length}\r\n$1\r\na\r\n")] {
                assert_eq!(read(&file).2.unwrap(), "corrupt at offset 0", "{file:?}");
            }
        }
    }

    #[test]
    fn a_command_or_a_transaction_has_limited_memory() {
        let short = SET.repeat(20);
        let words = format!("*99\r\n{}", "$0\r\n\r\n".repeat(50));
        for long in [&format!("{MULTI}{short}"), &words, "*1\r\n$1000\r\n"] {
            let file = format!("{short}{long}");
            let mut commands = AofCommandReader::new(file.as_bytes(), 0).with_memory_limit(1000);
            let error = (0..21).find_map(|_| commands.read_next_command(&mut Vec::new()).err());
            let start = short.len() as u64;
            assert!(matches!(error, Some(AofReadError::TooLong { offset }) if offset == start));
        }
    }

    #[test]
    fn a_manifest_lists_the_files_in_order() {
        let text = "file a.2.incr.aof seq 2 type i\nfile a.1.incr.aof seq 1 type i\n\
                    file a.0.incr.aof seq 0 type h\nfile \"a b.rdb\" seq 1 type b\n";
        assert_eq!(manifest_file_names(text).unwrap(), ["a b.rdb", "a.1.incr.aof", "a.2.incr.aof"]);
        for wrong in ["file ../a seq 1 type b", "file a seq x type b", "file a type b", "nonsense"]
        {
            assert!(manifest_file_names(wrong).is_none(), "{wrong}");
        }
    }
}
