//! `export FILE.rdb`: writes all databases to an RDB file that Redis or Valkey can load at startup.

use std::io::{self, Write};

use aryavarth::UnixMillis;
use aryavarth_diagnostics::rdb_header::RdbOriginHeader;
use aryavarth_types::catalog::CatalogEntry;
use aryavarth_types::dump::{DumpReader, DumpedKey, DumpedValue};
use aryavarth_types::rdb::{Format, RdbWriter};
use aryavarth_types::types::{self, ValueType};

use super::losses::DataLossReport;
use super::source::{ExportProgress, ExportSource, databases};
use super::{CorruptionHandler, OnCorruption};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::OutputFile;
use crate::json_encoding::format_key_for_message;
use crate::remote::now;
use crate::store::{Directory, IterationControl, failure_from_dump_error};

type Writer<'t, 'a> = RdbWriter<Sink<'t, 'a>>;

/// Writes an RDB file to `target` and returns the number of keys. Uses the oldest RDB version that
/// can represent all the data, but none later than `newest`.
pub fn write(
    source: &mut ExportSource,
    entries: &[CatalogEntry],
    target: &mut OutputFile<'_>,
    newest: Format,
    corruption: &mut CorruptionHandler,
    lost: &mut DataLossReport,
) -> Result<u64> {
    let format = oldest_format(source, newest)?;
    let seconds = (now().0 / 1000).to_string();
    let mut settings = vec![("redis-bits", "64"), ("ctime", &seconds)];
    let mark = match source {
        ExportSource::Directory(directory, _) => Some(
            RdbOriginHeader::new(directory.store.id(), directory.store.last_version()).aux_field(),
        ),
        // No log position is recorded for a server, because its keys are not read from a single
        // snapshot.
        ExportSource::Server(_) => None,
    };
    settings.extend(mark.as_ref().map(|(name, value)| (*name, value.as_str())));
    let mut writer = RdbWriter::begin(Sink(target), format, &settings).map_err(failure)?;
    writer.write_catalog(entries).map_err(failure)?;
    let written = match source {
        ExportSource::Directory(directory, _) => {
            write_directory(directory, &mut writer, corruption, lost)?
        }
        ExportSource::Server(_) => write_records(source, &mut writer, corruption, lost)?,
    };
    lost.field_deadlines = writer.dropped_field_expiry_count();
    lost.producers = writer.dropped_producer_state_count();
    writer.finish().map_err(failure)?;
    Ok(written)
}

/// Records whether a key uses features that are not supported by Redis 7.0.
struct Features {
    /// Whether the key is a hash with per-field expiry times.
    has_deadlines: bool,
    /// Whether the key is a stream with idempotent producers.
    has_producers: bool,
}

/// Determines the oldest RDB version that can hold the data. This takes a separate pass over the
/// keys, because the version is written in the file header.
fn oldest_format(source: &mut ExportSource, newest: Format) -> Result<Format> {
    let lost = &mut DataLossReport::default();
    let mut format = Format::Redis7;
    if newest == format {
        return Ok(format);
    }
    // This closure upgrades `format` to a version that supports the features of one key. It returns
    // whether later keys could still require a newer version.
    let mut note = |Features { has_deadlines, has_producers }| {
        format = match newest {
            Format::Redis8_6 if has_producers => newest,
            Format::Redis8_6 if has_deadlines => Format::Redis7_4,
            _ if has_deadlines => newest,
            _ => format,
        };
        format != newest
    };
    if let ExportSource::Directory(directory, _) = source {
        let reader = DumpReader::new(&directory.store)?.skip_unreadable_elements();
        for (_, keyspace) in databases(directory, lost)? {
            // Ignore unreadable records here, because the main export pass reports them.
            for entry in keyspace.export()?.flatten() {
                let has_deadlines =
                    reader.count_field_deadlines(&entry).is_ok_and(|count| count > 0);
                let has_producers = reader.has_idempotent_producers(&entry).unwrap_or(false);
                if !note(Features { has_deadlines, has_producers }) {
                    return Ok(newest);
                }
            }
        }
        return Ok(format);
    }
    source.for_each_record(&mut CorruptionHandler::stopping(), lost, &mut |_, record| {
        let deadlines = types::field_deadlines(record.tag, &record.value, UnixMillis(0));
        let has_producers = record.tag == ValueType::Stream.tag()
            && types::unpack(record.tag, &record.value)
                .is_some_and(|it| it.has_idempotent_producers());
        let features = Features { has_deadlines: !deadlines.is_empty(), has_producers };
        Ok(if note(features) { IterationControl::Continue } else { IterationControl::Stop })
    })?;
    Ok(format)
}

fn write_directory(
    directory: &Directory,
    writer: &mut Writer<'_, '_>,
    corruption: &mut CorruptionHandler,
    lost: &mut DataLossReport,
) -> Result<u64> {
    let reader = match corruption.on_corruption {
        OnCorruption::Stop => DumpReader::new(&directory.store)?,
        OnCorruption::LeaveOut => DumpReader::new(&directory.store)?.skip_unreadable_elements(),
    };
    let mut counter = ExportProgress::new();
    let mut written = 0;
    for (database, keyspace) in databases(directory, lost)? {
        // Omit empty databases, because the server that loads the file may be configured with fewer
        // databases.
        if !keyspace.is_empty() {
            writer.begin_database(database, keyspace.len()).map_err(failure)?;
        }
        counter.total += keyspace.len();
        for entry in keyspace.export()? {
            match entry {
                Ok(entry) if ValueType::from_record(entry.tag, &entry.value).is_none() => {
                    lost.unknown_types += 1
                }
                Ok(entry) => {
                    let name = format_key_for_message(&entry.key);
                    let key = reader.decode_key(entry);
                    match key.and_then(|key| {
                        key.map_or(Ok(0), |key| writer.append_key(&key).map(|()| 1))
                    }) {
                        Ok(count) => written += count,
                        Err(error) => corruption.unreadable.skip_invalid(error, |other| {
                            other.downcast().map_or_else(
                                |it| failure_from_dump_error(it).with_prefix(&name),
                                |TargetWriteError(failure)| failure,
                            )
                        })?,
                    }
                }
                Err(error) => corruption.leave_out_one(error)?,
            }
            reader.take_read_errors().iter().for_each(|error| corruption.leave_out(error));
            counter.count_exported_key();
        }
    }
    Ok(written)
}

fn write_records(
    source: &mut ExportSource,
    writer: &mut Writer<'_, '_>,
    corruption: &mut CorruptionHandler,
    lost: &mut DataLossReport,
) -> Result<u64> {
    let mut selected = None;
    let mut written = 0;
    source.for_each_record(corruption, lost, &mut |database, record| {
        if selected.replace(database) != Some(database) {
            writer.begin_database(database, 0).map_err(failure)?;
        }
        let object = types::unpack(record.tag, &record.value).ok_or_else(|| {
            Failure::new(
                Exit::Corrupt,
                format!("the value of {} is malformed", format_key_for_message(&record.key)),
            )
        })?;
        let expires_at = record.expires_at.map(|at| at.0);
        let key = DumpedKey { name: record.key, expires_at, value: DumpedValue::Whole(object) };
        written += 1;
        writer.append_key(&key).map(|()| IterationControl::Continue).map_err(failure)
    })?;
    Ok(written)
}

/// Adapts the export target to `io::Write` for the RDB writer.
struct Sink<'t, 'a>(&'t mut OutputFile<'a>);

/// Wraps a failure of the export target so that it can pass through the RDB writer as an
/// `io::Error`.
#[derive(Debug)]
struct TargetWriteError(Failure);

impl std::fmt::Display for TargetWriteError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("cannot write the export")
    }
}

impl std::error::Error for TargetWriteError {}

impl Write for Sink<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(|failure| io::Error::other(TargetWriteError(failure)))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn failure(error: io::Error) -> Failure {
    error.downcast().map_or_else(failure_from_dump_error, |TargetWriteError(failure)| failure)
}
