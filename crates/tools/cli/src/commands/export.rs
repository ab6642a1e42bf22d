//! `export`: writes all databases and functions to a file, or fails with a list of what the format
//! cannot represent. Records from a directory are written in storage order, and records from a
//! server in no particular order.

pub(super) mod losses;
mod rdb;
pub(super) mod source;

use aryavarth::{Error, ValueTag};
use aryavarth_types::catalog::CatalogEntry;
use serde_json::json;

use self::losses::{DataLossPolicy, DataLossReport};
use self::source::ExportSource;
use super::unreadable::UnreadableKeys;
use super::{Context, StoreLocation};
use crate::arguments::ExportArgs as Arguments;
use crate::exit::Exit;
use crate::failure::{Failure, Result, describe_corruption, print_to_stderr, warn};
use crate::files::{FileArg, OutputFile, mark_rdb_superseded};
use crate::formats::{ExportFormat, Format, FormatDataLoss, write_catalog_entry};
use crate::output::{Output, OutputStyle, pluralize, to_json};
use crate::store::IterationControl;

/// Runs `export`.
///
/// # Errors
/// Fails with [`Exit::Corrupt`] at the first corrupt record or, with `--skip-damaged`, after
/// writing all intact records. Fails with [`Exit::Input`] if any other data would be lost, unless
/// `--allow-loss` is given.
pub fn run(arguments: &Arguments, context: &Context, output: &mut Output) -> Result<()> {
    let on_corruption =
        if arguments.skip_damaged { OnCorruption::LeaveOut } else { OnCorruption::Stop };
    let style = output.style();
    let format = match arguments.format {
        Some(format) => format,
        None => ExportFormat::from_file_name(&arguments.file)?,
    };
    let mut source = ExportSource::open(context, on_corruption)?;
    let mut target = OutputFile::create(&arguments.file, output)?;
    let may_skip = arguments.skip_unreadable || arguments.skip_damaged || arguments.allow_loss;
    let unreadable = UnreadableKeys::new(may_skip, style);
    let mut corruption = CorruptionHandler { on_corruption, style, left_out: 0, unreadable };
    let mut lost = DataLossReport::default();
    if let ExportSource::Directory(_, skipped) = &source {
        skipped.iter().for_each(|error| corruption.leave_out(error));
    }
    let entries = source.catalog(context, &mut corruption, &mut lost)?;
    let written = match format {
        ExportFormat::Rdb(newest) => {
            rdb::write(&mut source, &entries, &mut target, newest, &mut corruption, &mut lost)?
        }
        ExportFormat::Records(format) => {
            write_catalog(&entries, &mut target, format, &mut lost)?;
            write_lines(&mut source, &mut target, format, &mut corruption, &mut lost)?
        }
    };
    lost.warn_or_fail(
        if arguments.allow_loss { DataLossPolicy::Warn } else { DataLossPolicy::Fail },
        style,
    )?;
    target.finish()?;
    if let (StoreLocation::Directory(directory), ExportFormat::Rdb(_), FileArg::File(file)) =
        (context.location(), format, &arguments.file)
    {
        mark_rdb_superseded(directory, file)?;
    }
    report(&arguments.file, written, &corruption, output)?;
    let invalid = if arguments.skip_damaged { corruption.unreadable.count() } else { 0 };
    let left_out = corruption.left_out + invalid;
    if left_out == 0 {
        return Ok(());
    }
    let places = pluralize(left_out, "corrupt place");
    let message = format!("skipped {places}{}", source.salvage_warning());
    Err(Failure::new(Exit::Corrupt, message))
}

fn write_catalog(
    entries: &[CatalogEntry],
    target: &mut OutputFile<'_>,
    format: Format,
    lost: &mut DataLossReport,
) -> Result<()> {
    let mut lines = Vec::new();
    for entry in entries {
        match (format, entry) {
            (Format::Jsonl, _) => write_catalog_entry(entry, &mut lines),
            (Format::Tsv | Format::Lines, CatalogEntry::Library(_)) => lost.libraries += 1,
            (Format::Tsv | Format::Lines, CatalogEntry::Index(_)) => lost.indexes += 1,
            (Format::Tsv | Format::Lines, CatalogEntry::Dictionary(_)) => lost.dictionaries += 1,
        }
    }
    target.write(&lines)
}

/// Writes one record per line, and returns the number of records.
fn write_lines(
    source: &mut ExportSource,
    target: &mut OutputFile<'_>,
    format: Format,
    corruption: &mut CorruptionHandler,
    lost: &mut DataLossReport,
) -> Result<u64> {
    let is_part = source.is_single_database();
    let mut line = Vec::new();
    let mut written = 0;
    let mut unread = DataLossReport::default();
    source.for_each_record(corruption, &mut unread, &mut |database, record| {
        let database = if is_part { 0 } else { database };
        if format != Format::Jsonl && (database > 0 || record.tag != ValueTag::PLAIN) {
            *if database > 0 { &mut lost.other_databases } else { &mut lost.collections } += 1;
            return Ok(IterationControl::Continue);
        }
        line.clear();
        let held = format.write(database, &record, &mut line);
        held.map_err(|detail| Failure::new(Exit::Input, detail))?;
        if written == 0 {
            format.escape_leading_bom(&mut line);
        }
        target.write(&line)?;
        written += 1;
        match format.detect_data_loss(&record, written) {
            Some(FormatDataLoss::Key) => lost.names += 1,
            Some(FormatDataLoss::Expiry) => lost.deadlines += 1,
            None => {}
        }
        Ok(IterationControl::Continue)
    })?;
    (lost.keyspaces, lost.unknown_types) = (unread.keyspaces, unread.unknown_types);
    lost.typed_keyspaces = unread.typed_keyspaces;
    Ok(written)
}

/// What to do with a corrupt record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCorruption {
    /// Abort the export without writing a file.
    Stop,
    /// Skip the corrupt record and export the rest.
    LeaveOut,
}

/// Handles and counts the bad records found during an export: those that are corrupt, and those
/// that are intact but hold an invalid value.
pub struct CorruptionHandler {
    on_corruption: OnCorruption,
    style: OutputStyle,
    left_out: u64,
    unreadable: UnreadableKeys,
}

impl CorruptionHandler {
    fn stopping() -> CorruptionHandler {
        let unreadable = UnreadableKeys::new_silent();
        CorruptionHandler {
            on_corruption: OnCorruption::Stop,
            style: OutputStyle::Text,
            left_out: 0,
            unreadable,
        }
    }

    /// Skips an unreadable record if the user allowed that, and otherwise returns the error.
    fn leave_out_one(&mut self, error: Error) -> Result<()> {
        if self.on_corruption == OnCorruption::Stop || !affects_only_one_record(&error) {
            return Err(error.into());
        }
        self.leave_out(&error);
        Ok(())
    }

    fn leave_out(&mut self, error: &Error) {
        warn(self.style, Exit::Corrupt, &format!("skipped: {}", describe_corruption(error)));
        self.left_out += 1;
    }
}

/// Returns whether `error` affects only one record, so that reading can continue.
fn affects_only_one_record(error: &Error) -> bool {
    error.is_corruption() || matches!(error, Error::Io { .. })
}

/// Prints the export summary. If the records were written to standard output, a JSON summary goes
/// to standard error instead.
fn report(
    place: &FileArg,
    written: u64,
    corruption: &CorruptionHandler,
    output: &mut Output,
) -> Result<()> {
    let mut json = json!({ "records": written, "damaged": corruption.left_out });
    let mut text = format!("exported {}", pluralize(written, "record"));
    corruption.unreadable.append_skipped_count(&mut json, &mut text);
    if !place.is_standard_output() {
        return output.print_result(&json, &text);
    }
    if output.style() == OutputStyle::Json {
        print_to_stderr(&to_json(&json));
    }
    Ok(())
}
