//! Reads the legacy KVS1 format, so that old stores can be converted in place.
//!
//! A KVS1 store consists of the files `logs/1.log`, `logs/2.log`, …, which are replayed in numeric
//! order. Each line is a JSON object in one of two forms, and command names are case-insensitive:
//!
//! ```text
//! {"cmd":"Set","key":"name","value":"john"}      {"Set":{"key":"name","value":"john"}}
//! {"cmd":"Remove","key":"name"}                  {"Remove":{"key":"name"}}      (or "rm")
//! ```
//!
//! # Invariants
//! - No line is skipped silently. A line that is not a command produces [`Error::Kvs1`] with its
//!   line number. The only exception is an incomplete line at the end of the *last* log, as left by
//!   a crash. Even then, a first line must begin with `{`, because the file is otherwise not a KVS1
//!   log.
//! - Files are read in chunks of 1 MiB, and at most one line and one chunk are in memory.
//! - Logs are never modified. After conversion, they are moved to another directory.

mod command;
mod convert;
mod lines;

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Access, Disk, DiskFile};
use crate::error::{Error, Result};
use crate::ids::SegmentId;
use crate::manifest::{Manifest, StoreOrigin};
use crate::names::{self, StorePaths};
use crate::recovery::{belongs_to_store, is_segment, read_file_prefix};
use command::{MalformedLine, parse};
use lines::{LineEnding, LineReader};

pub use command::{Command, parse_line};
pub(crate) use convert::{archive_original_logs, convert};

/// Bytes read to decide whether a file is a KVS1 log.
const HEAD: usize = 4 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Kvs1Log {
    number: u64,
    path: PathBuf,
    end: End,
}

/// A non-blank line of a KVS1 log.
pub(crate) struct Kvs1Line<'a> {
    /// The byte offset of the line in its file.
    pub(crate) offset: u64,
    /// The line without the newline.
    pub(crate) bytes: &'a [u8],
    /// The parsed command, or [`Error::Kvs1`] if the line is malformed.
    pub(crate) command: Result<Command>,
}

/// Whether a log is allowed to end with an incomplete line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// This is the last log file, so a crash may have truncated its last line.
    MayBeTorn,
    /// An earlier log: it was completed before the next one was started.
    Whole,
}

/// Returns the KVS1 logs among a store's `files`, in replay order.
///
/// These are the files named `<number>.log` that are not segments. If a manifest exists, such a
/// file may also be a segment whose creation was interrupted. Once the store has been converted, a
/// file therefore counts as a KVS1 log only if its first non-whitespace byte is `{`. Before the
/// conversion, files that start with any other byte are returned too, because they are corrupt and
/// must be reported.
///
/// # Errors
/// Returns [`Error::UnfinishedCopy`] if the files are left over from an interrupted copy, and
/// [`Error::Io`] if a file cannot be read.
pub(crate) fn find_logs(
    disk: &dyn Disk,
    names: &StorePaths,
    files: &[String],
    manifest: Option<&Manifest>,
) -> Result<Vec<Kvs1Log>> {
    if !names.may_have_kvs1_logs() {
        return Ok(Vec::new());
    }
    if manifest.is_none() {
        refuse_unwritten_segments(disk, names, files)?;
    }
    let mut logs = Vec::new();
    for name in files {
        let Some(number) = names.parse_file_number(name) else { continue };
        let path = names.folder().join(name);
        let is_one = match manifest.map(|manifest| (manifest, manifest.origin)) {
            None => !is_segment(disk, &path)?,
            Some((manifest, StoreOrigin::Kvs1Converting)) => {
                !belongs_to_store(disk, &path, SegmentId(number), manifest)?
            }
            Some((_, StoreOrigin::Kvs1Converted)) => is_kvs1(disk, &path)?,
            Some((_, StoreOrigin::Native)) => false,
        };
        if is_one {
            logs.push(Kvs1Log { number, path, end: End::Whole });
        }
    }
    logs.sort_by(|a, b| (a.number, &a.path).cmp(&(b.number, &b.path)));
    // Only the last log may end with a torn write. However, a trailing empty file may really be a
    // segment whose creation was interrupted, so the log before it may be the last one.
    for log in logs.iter_mut().rev() {
        log.end = End::MayBeTorn;
        if !log.is_empty(disk)? {
            break;
        }
    }
    Ok(logs)
}

/// Fails if all the log files in the directory are segments that were allocated but never written.
/// Older releases copied files directly into `logs`, so an interrupted copy could leave such
/// segments behind.
fn refuse_unwritten_segments(
    disk: &dyn Disk,
    names: &StorePaths,
    entries: &[String],
) -> Result<()> {
    let mut found = false;
    for name in entries {
        let Some(number) = names.parse_file_number(name) else { continue };
        let path = names.folder().join(name);
        if path != names.segment_path(SegmentId(number))
            || read_file_prefix(disk, &path, HEAD)?.iter().any(|byte| *byte != 0)
        {
            return Ok(());
        }
        found = true;
    }
    if found { Err(Error::UnfinishedCopy { path: names.directory().to_owned() }) } else { Ok(()) }
}

/// Returns the KVS1 logs of a store whose conversion has not started or not finished, and an empty
/// list otherwise.
///
/// # Errors
/// Fails in the same cases as [`find_logs`], or if the directory or the manifest cannot be read.
pub(crate) fn unconverted_logs(disk: &dyn Disk, paths: &StorePaths) -> Result<Vec<Kvs1Log>> {
    let manifest = Manifest::load(disk, paths)?;
    let files = list(disk, paths)?;
    let logs = find_logs(disk, paths, &files, manifest.as_ref())?;
    let is_later = match manifest.map(|manifest| manifest.origin) {
        // If there are segments, the store is already in the current format and has lost its
        // manifest.
        None => !logs.is_empty() && has_segments(disk, paths, &files)?,
        Some(origin) => origin != StoreOrigin::Kvs1Converting,
    };
    Ok(if is_later { Vec::new() } else { logs })
}

/// Returns the names of the store's files, or an empty list if their directory does not exist.
fn list(disk: &dyn Disk, names: &StorePaths) -> Result<Vec<String>> {
    match disk.list(names.folder()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.map_err(|error| Error::io("list", names.folder(), error)),
    }
}

fn has_segments(disk: &dyn Disk, names: &StorePaths, files: &[String]) -> Result<bool> {
    for name in files.iter().filter(|name| names.parse_file_number(name).is_some()) {
        if is_segment(disk, &names.folder().join(name))? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_kvs1(disk: &dyn Disk, path: &Path) -> Result<bool> {
    let head = read_file_prefix(disk, path, HEAD)?;
    let first = head.iter().find(|byte| !byte.is_ascii_whitespace());
    Ok(!head.starts_with(&names::SEGMENT_MAGIC) && first.is_none_or(|byte| *byte == b'{'))
}

fn open(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn DiskFile>> {
    disk.open(path, Access::ReadOnly).map_err(|source| Error::io("open", path, source))
}

impl Kvs1Log {
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn is_empty(&self, disk: &dyn Disk) -> Result<bool> {
        Ok(open(disk, &self.path)?.length() == 0)
    }

    /// Returns the size of the log file in bytes.
    pub(crate) fn length(&self, disk: &dyn Disk) -> Result<u64> {
        Ok(open(disk, &self.path)?.length())
    }

    /// Calls `visit` for each command in order, skipping blank lines. A final line without a
    /// newline is included if it is complete.
    ///
    /// # Errors
    /// Returns [`Error::Kvs1`] for a malformed line, [`Error::Io`] if the file cannot be read, or
    /// the first error from `visit`.
    pub(crate) fn for_each_command(
        &self,
        disk: &dyn Disk,
        mut visit: impl FnMut(Command) -> Result<()>,
    ) -> Result<()> {
        let mut outcome = Ok(());
        self.for_each_line(disk, |line| {
            outcome = line.command.and_then(&mut visit);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        outcome
    }

    /// Calls `visit` for each non-blank line until it returns `Break`. Malformed lines are
    /// included, but a truncated last line is not.
    ///
    /// # Errors
    /// Returns [`Error::Kvs1`] for a line longer than any valid record, and [`Error::Io`] if the
    /// file cannot be read.
    pub(crate) fn for_each_line(
        &self,
        disk: &dyn Disk,
        mut visit: impl FnMut(Kvs1Line<'_>) -> ControlFlow<()>,
    ) -> Result<()> {
        let mut lines = LineReader::open(disk, &self.path)?;
        let mut is_first = true;
        while let Some((range, ending)) = lines.next()? {
            let bytes = &lines.buffer[range.clone()];
            if bytes.iter().all(u8::is_ascii_whitespace) {
                continue;
            }
            let may_be_cut = !is_first || bytes.trim_ascii_start().starts_with(b"{");
            is_first = false;
            let torn = ending == LineEnding::EndOfFile && self.end == End::MayBeTorn && may_be_cut;
            let command = match parse(bytes) {
                Ok(command) => Ok(command),
                Err(MalformedLine::NotJson(_)) if torn => break,
                Err(MalformedLine::NotJson(detail) | MalformedLine::NotACommand(detail)) => {
                    Err(lines.malformed_line_error(detail))
                }
            };
            let offset = lines.buffer_start() + range.start as u64;
            if visit(Kvs1Line { offset, bytes, command }).is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::lines::CHUNK;
    use super::*;
    use crate::clock::ClockRecord;
    use crate::disk::OsDisk;
    use crate::ids::{Sequence, UnixMillis};
    use crate::keyspaces::catalog::Catalog;
    use crate::names::Layout;

    struct Store {
        disk: OsDisk,
        names: StorePaths,
        _directory: tempfile::TempDir,
    }

    impl Store {
        fn new(files: &[(&str, &[u8])]) -> Store {
            let directory = tempfile::tempdir().unwrap();
            let store = Store {
                disk: OsDisk::new(),
                names: StorePaths::new(directory.path(), Layout::Logs),
                _directory: directory,
            };
            store.disk.create_directory(store.names.folder()).unwrap();
            for (name, bytes) in files {
                let path = store.names.folder().join(name);
                let capacity = bytes.len() as u64;
                let file = store.disk.open(&path, Access::CreateNew { capacity }).unwrap();
                file.allocate(capacity).unwrap();
                file.write_at(0, bytes).unwrap();
                file.sync().unwrap();
            }
            store
        }

        fn files(&self) -> Vec<String> {
            list(&self.disk, &self.names).unwrap()
        }

        /// Returns the numbers of the KVS1 logs that are detected. If `manifest` is set, detection
        /// uses a manifest with that origin and next segment ID.
        fn numbers(&self, manifest: Option<(StoreOrigin, u64)>) -> Vec<u64> {
            let manifest = manifest.map(|(origin, next)| Manifest {
                has_compression: false,
                store: 1,
                hash_seed: 1,
                next_segment: SegmentId(next),
                next_sequence: Sequence(1),
                origin,
                clock: ClockRecord { time: UnixMillis(0), deviation: 0 },
                segments: Vec::new(),
                keyspaces: Catalog::default(),
            });
            let logs =
                find_logs(&self.disk, &self.names, &self.files(), manifest.as_ref()).unwrap();
            logs.iter().map(|log| log.number).collect()
        }

        fn replay(&self) -> Result<Vec<Command>> {
            let mut commands = Vec::new();
            for log in find_logs(&self.disk, &self.names, &self.files(), None)? {
                log.for_each_command(&self.disk, |command| {
                    commands.push(command);
                    Ok(())
                })?;
            }
            Ok(commands)
        }
    }

    fn set(key: &str, value: &str) -> Command {
        Command::Set { key: key.to_owned(), value: value.to_owned() }
    }

    fn remove(key: &str) -> Command {
        Command::Remove { key: key.to_owned() }
    }

    fn bad_line(result: Result<Vec<Command>>) -> (String, u64, String) {
        match result {
            Err(Error::Kvs1 { path, line, detail }) => {
                (path.file_name().unwrap().to_str().unwrap().to_owned(), line, detail)
            }
            other => panic!("expected a bad line, got {other:?}"),
        }
    }

    #[test]
    fn logs_are_replayed_by_number_and_other_files_left_alone() {
        let store = Store::new(&[
            ("10.log", br#"{"cmd":"rm","key":"a"}"#),
            ("2.log", b"{\"cmd\":\"set\",\"key\":\"a\",\"value\":\"2\"}\r\n\n"),
            ("1.log", b"\n  \n{\"Set\":{\"key\":\"a\",\"value\":\"1\"}}\n"),
            ("3.log", b""),
            ("0000000004.log", b"ARYALOG\0{"),
            ("notes.log", b"{}"),
            ("6.log.tmp", b"{}"),
        ]);
        assert_eq!(store.numbers(None), [1, 2, 3, 10]);
        assert_eq!(store.numbers(Some((StoreOrigin::Kvs1Converting, 11))), [1, 2, 3, 10]);
        // The empty file is a segment whose creation was interrupted.
        assert_eq!(store.numbers(Some((StoreOrigin::Kvs1Converting, 3))), [1, 2, 10]);
        assert!(store.numbers(Some((StoreOrigin::Native, 11))).is_empty());
        assert_eq!(store.replay().unwrap(), [set("a", "1"), set("a", "2"), remove("a")]);
    }

    #[test]
    fn a_directory_without_logs_has_none() {
        let directory = tempfile::tempdir().unwrap();
        let names = StorePaths::new(&directory.path().join("absent"), Layout::Logs);
        let disk = OsDisk::new();
        assert!(find_logs(&disk, &names, &list(&disk, &names).unwrap(), None).unwrap().is_empty());
    }

    #[test]
    fn only_the_end_of_the_last_log_may_be_torn() {
        let whole: &[u8] = b"{\"cmd\":\"Set\",\"key\":\"a\",\"value\":\"1\"}\n";
        let last = [whole, br#"{"cmd":"Remove","key":"a"}"#].concat();
        for cut in whole.len()..last.len() {
            let torn = Store::new(&[("1.log", whole), ("2.log", &last[..cut])]);
            assert_eq!(torn.replay().unwrap(), [set("a", "1"), set("a", "1")], "cut at {cut}");

            let earlier = Store::new(&[("1.log", &last[..cut]), ("2.log", whole)]);
            if cut > whole.len() {
                let (name, line, _) = bad_line(earlier.replay());
                assert_eq!((name.as_str(), line), ("1.log", 2), "cut at {cut}");
            }
        }
        let uncut = Store::new(&[("1.log", &last)]);
        assert_eq!(uncut.replay().unwrap(), [set("a", "1"), remove("a")]);
    }

    #[test]
    fn a_file_that_does_not_begin_as_a_log_is_not_taken_for_a_torn_one() {
        for bytes in [&[0; 5000][..], b"text", b"\n \0"] {
            let store = Store::new(&[("1.log", bytes)]);
            let (name, _, _) = bad_line(store.replay());
            assert_eq!(name, "1.log");
        }
    }

    #[test]
    fn a_bad_line_is_named_even_at_the_end() {
        let with_newline = Store::new(&[("1.log", b"{\"rm\":{\"key\":\"a\"}}\n\n{\"cmd\":\n")]);
        let (name, line, detail) = bad_line(with_newline.replay());
        assert_eq!((name.as_str(), line), ("1.log", 3));
        assert!(detail.contains("not valid JSON"), "{detail}");

        let whole_but_wrong = Store::new(&[("1.log", br#"{"cmd":"Set","key":"a","value":1}"#)]);
        let (_, line, detail) = bad_line(whole_but_wrong.replay());
        assert_eq!(line, 1);
        assert!(detail.contains("quote it"), "{detail}");
    }

    #[test]
    fn lines_may_cross_chunks_and_be_longer_than_one() {
        let mut bytes = Vec::new();
        let mut expected = Vec::new();
        for (i, length) in [CHUNK - 100, 3 * CHUNK, 10, 0, CHUNK, 7].into_iter().enumerate() {
            let key = i.to_string();
            let value = "v".repeat(length);
            let fields = serde_json::json!({ "cmd": "Set", "key": key, "value": value });
            serde_json::to_writer(&mut bytes, &fields).unwrap();
            bytes.push(b'\n');
            expected.push(set(&key, &value));
        }
        for i in 0..40_000 {
            let key = format!("key {i}");
            bytes.extend_from_slice(format!("{{\"Remove\":{{\"key\":\"{key}\"}}}}\n").as_bytes());
            expected.push(remove(&key));
        }
        let store = Store::new(&[("7.log", &bytes)]);
        assert!(store.replay().unwrap() == expected);
    }

    #[test]
    fn the_first_error_of_the_visitor_stops_the_replay() {
        let store =
            Store::new(&[("1.log", b"{\"rm\":{\"key\":\"a\"}}\n{\"rm\":{\"key\":\"b\"}}\n")]);
        let log = &find_logs(&store.disk, &store.names, &store.files(), None).unwrap()[0];
        let mut visited = 0;
        let result = log.for_each_command(&store.disk, |_| {
            visited += 1;
            Err(Error::Closed)
        });
        assert!(matches!(result, Err(Error::Closed)));
        assert_eq!(visited, 1);
        assert!(log.path.ends_with("logs/1.log"));
    }
}
