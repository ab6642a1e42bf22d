//! Verifies the integrity of a store by reading and checking all of its data.

use std::ops::ControlFlow;
use std::path::Path;

use crate::checkpoint::Checkpoint;
use crate::compaction::Progress;
use crate::disk::Disk;
use crate::error::{Error, Result};
use crate::kvs1::{self, Kvs1Log};
use crate::log::scan::{BatchTracker, Scanner, ScannerStep};
use crate::log::segment::{HEADER_LENGTH, Segment, check_header};
use crate::manifest::Manifest;
use crate::names::StorePaths;
use crate::options::{Create, Options, StoreAccess};
use crate::record::RecordDecodeError;
use crate::recovery::{self, CheckpointTrustPolicy, CorruptionPolicy};
use crate::store::contents::StoreContents;
use crate::store::core::StoreCore;

/// Number of bytes of a KVS1 log to read between progress reports.
const PROGRESS_STEP: u64 = 4 << 20;

/// The result of a verification.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct VerifyReport {
    /// Number of valid records.
    pub records: u64,
    /// Number of segments read.
    pub segments: u64,
    /// Number of bytes read.
    pub bytes: u64,
    /// An error for each corruption found, giving its file and offset.
    pub corruption: Vec<Error>,
}

impl VerifyReport {
    /// Returns `true` if no corruption was found.
    pub fn is_intact(&self) -> bool {
        self.corruption.is_empty()
    }
}

/// Verifies an open store.
pub(in crate::store) fn verify_open_store(
    core: &StoreCore,
    progress: impl FnMut(Progress),
) -> Result<VerifyReport> {
    let contents = &*core.contents;
    let maintenance = &core.maintenance;
    maintenance.check_not_reentrant()?;
    // Hold the maintenance lock so that compaction cannot remove segments during verification.
    let _survivors = maintenance.lock();
    let mut report = VerifyReport::default();
    verify_lists(contents, &mut report);
    verify_segments(contents, &mut report, progress);
    Ok(report)
}

/// Verifies the store in `directory` without opening or modifying it. This works even if the store
/// is too corrupt to open.
#[cfg_attr(
    feature = "server",
    doc = "For a KVS1 store, checks every line, and counts each file as a segment."
)]
/// # Errors
/// Returns [`Error::NoStore`] if there is no store, [`Error::Locked`] if it is in use, or
/// [`Error::Io`] if the directory cannot be read at all.
pub fn verify_directory(
    directory: impl AsRef<Path>,
    options: &Options,
    mut progress: impl FnMut(Progress),
) -> Result<VerifyReport> {
    let directory = directory.as_ref();
    let options = options.clone().create(Create::Never).access(StoreAccess::ReadOnly);
    let (names, _lock) = recovery::lock(&options, directory)?;
    let verified = verify_closed(&options, &names, &mut progress);
    verified.or_else(|error| match error {
        Error::Corrupt { .. } | Error::NewerFormat { .. } => {
            Ok(VerifyReport { corruption: vec![error], ..VerifyReport::default() })
        }
        other => Err(other),
    })
}

fn verify_closed(
    options: &Options,
    names: &StorePaths,
    progress: &mut dyn FnMut(Progress),
) -> Result<VerifyReport> {
    let disk = &*options.disk;
    let kvs1_logs = kvs1::unconverted_logs(disk, names)?;
    if !kvs1_logs.is_empty() {
        return verify_kvs1(disk, &kvs1_logs, progress);
    }
    let skip = CorruptionPolicy::Skip;
    let records_only = CheckpointTrustPolicy::RecordsOnly;
    let found = recovery::recover_with_progress(options, names, skip, records_only, progress)?;
    let segments = found.segments.all();
    let mut report = VerifyReport {
        records: found.report.records_replayed,
        segments: segments.len() as u64,
        bytes: segments.iter().map(|segment| segment.end_offset()).sum(),
        corruption: found.corruption,
    };
    if let Err(error) =
        Checkpoint::load(disk, names, found.segments.store, found.segments.hash_seed)
    {
        report.corruption.push(error);
    }
    Ok(report)
}

fn verify_kvs1(
    disk: &dyn Disk,
    logs: &[Kvs1Log],
    progress: &mut dyn FnMut(Progress),
) -> Result<VerifyReport> {
    let mut report = VerifyReport::default();
    let lengths = logs.iter().map(|log| log.length(disk)).collect::<Result<Vec<_>>>()?;
    let total = lengths.iter().sum();
    for (log, length) in logs.iter().zip(lengths) {
        let before = report.bytes;
        let mut reported = 0;
        let read = log.for_each_line(disk, |line| {
            match line.command {
                Ok(_) => report.records += 1,
                Err(error) => report.corruption.push(error),
            }
            if line.offset - reported >= PROGRESS_STEP {
                reported = line.offset;
                progress(Progress { done: before + reported, total });
            }
            ControlFlow::Continue(())
        });
        match read {
            Err(error @ Error::Kvs1 { .. }) => report.corruption.push(error),
            read => read?,
        }
        report.segments += 1;
        report.bytes += length;
        progress(Progress { done: report.bytes, total });
    }
    Ok(report)
}

fn verify_lists(contents: &StoreContents, report: &mut VerifyReport) {
    let disk = &*contents.segments.disk;
    let names = &contents.segments.names;
    match Manifest::load(disk, names) {
        Ok(Some(_)) => {}
        Ok(None) => {
            report.corruption.push(Error::corrupt(
                &names.manifest_path(),
                0,
                "the manifest is missing",
            ));
        }
        Err(error) => report.corruption.push(error),
    }
    if let Err(error) =
        Checkpoint::load(disk, names, contents.segments.store, contents.segments.hash_seed)
    {
        report.corruption.push(error);
    }
}

fn verify_segments(
    contents: &StoreContents,
    report: &mut VerifyReport,
    mut progress: impl FnMut(Progress),
) {
    let segments: Vec<_> =
        contents.segments.all().into_iter().map(|s| (s.end_offset(), s)).collect();
    let total = segments.iter().map(|(end, _)| end).sum();
    for (end, segment) in &segments {
        match verify_segment(contents, segment, *end, report) {
            // Report the error only if the segment still exists, because it may have been removed
            // concurrently.
            Err(error) if contents.segments.get_by_id(segment.id).is_some() => {
                report.corruption.push(error)
            }
            _ => {}
        }
        report.segments += 1;
        report.bytes += end;
        progress(Progress { done: report.bytes, total });
    }
}

fn verify_segment(
    contents: &StoreContents,
    segment: &Segment,
    end: u64,
    report: &mut VerifyReport,
) -> Result<()> {
    let path = &segment.path;
    let disk = &contents.segments.disk;
    let file = disk.open(path, crate::disk::Access::ReadOnly);
    let file = file.map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => Error::corrupt(path, 0, "the file is missing"),
        _ => Error::io("open", path, error),
    })?;
    if file.length() < end {
        let detail = format!("the file has {} bytes of {end}", file.length());
        report.corruption.push(Error::corrupt(path, file.length(), detail));
    }
    let header = file.read_copy(0, HEADER_LENGTH.min(file.length()) as usize);
    let header = header.map_err(|error| segment.map_read_error(0, error))?;
    if let Err(error) =
        check_header(&header, path, contents.segments.store, &segment.manifest_entry())
    {
        report.corruption.push(error);
    }
    let end = end.min(file.length());
    let mut scanner = Scanner::new(segment, &*file, HEADER_LENGTH, end);
    scanner.skip_unreadable_pages();
    let mut tracker = BatchTracker::new(HEADER_LENGTH);
    loop {
        let offset = scanner.offset();
        let why = match scanner.step()? {
            ScannerStep::Record { offset, length, record } => {
                report.records += 1;
                tracker.track_record(&record, offset + length);
                continue;
            }
            // Compaction on a full disk may have truncated a sealed segment within a batch.
            ScannerStep::End if tracker.batch_start_offset() == offset || segment.is_sealed() => {
                return Ok(());
            }
            ScannerStep::End => {
                let short = RecordDecodeError::Short.describe();
                return Err(Error::corrupt(path, tracker.batch_start_offset(), short));
            }
            ScannerStep::Bad(why) => why,
        };
        let corruption = || Error::corrupt(path, offset, why.describe());
        report.corruption.push(scanner.take_read_error().unwrap_or_else(corruption));
        let next = scanner.next_valid_offset()?;
        scanner.seek(next);
        tracker = BatchTracker::new(next);
    }
}
