//! `import`: loads records from a file in batches. See [`copy`](super::copy) for `import --from`,
//! and [`rdb`] for Redis RDB files.
//!
//! If a line is invalid, all earlier records are stored and the error reports how many there were.
//! With `--skip-unreadable`, the line produces a warning instead and the import continues.

mod rdb;

use aryavarth::KvStore;
use aryavarth::disk::OsDisk;
use aryavarth::limits::{MAX_KEY_LENGTH, MAX_VALUE_LENGTH};
use aryavarth_types::rdb::is_rdb_file;
use serde_json::json;

use self::rdb::DatabaseMapping;
use super::batch_writer::{AcknowledgeMode, BatchWriter, OnRejectedRecord, OversizedRecord};
use super::definitions::DefinitionImporter;
use super::unreadable::{self, UnreadableKeys};
use super::{Context, copy};
use crate::arguments::ImportArgs;
use crate::command_line::CommandLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{FileArg, InputFile};
use crate::formats::{Format, NonTextFileKind, ParsedLine};
use crate::logical_backup;
use crate::output::{Output, OutputStyle, pluralize};
use crate::progress::{Progress, Unit};

/// Maximum length of an input line, in bytes.
///
/// It fits the longest key and value with every byte escaped as `\u00xx`, plus the JSON field
/// names. Values get extra room, because collections of short elements expand even more in JSON.
const MAX_LINE_LENGTH: usize = 6 * MAX_KEY_LENGTH + 16 * MAX_VALUE_LENGTH + 1024;

/// Runs `import`. Fails with [`Exit::Input`] if a line is invalid.
pub fn run(arguments: ImportArgs, context: &Context, output: &mut Output) -> Result<()> {
    match (&arguments.from, &arguments.file) {
        (Some(url), _) => copy::run(url, &arguments, context, output),
        (None, Some(place)) => from_file(place, &arguments, context, output),
        (None, None) => Err(Failure::new(Exit::Usage, "name a file, or a server with --from")),
    }
}

fn from_file(
    place: &FileArg,
    arguments: &ImportArgs,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    refuse_directory(place, context)?;
    let mut source = InputFile::open(place)?;
    let format = match arguments.format {
        Some(format) => format,
        None => {
            let start = source.peek(NonTextFileKind::DETECTION_LENGTH)?;
            if is_rdb_file(&start) {
                return rdb::run(source, &place.input_name(), arguments, context, output);
            }
            let format = Format::from_file_name(place);
            if source.length.is_some() {
                refuse_foreign(place, &start, format.as_ref().ok(), context)?;
            }
            format?
        }
    };
    refuse_selection(arguments, format)?;
    let ingest = context.open_for_ingest(None)?;
    let acknowledge = AcknowledgeMode::from_arguments(arguments);
    let mut definitions = DefinitionImporter::new(arguments, arguments.db, context, output.style());
    let mut unreadable = UnreadableKeys::new(arguments.skip_unreadable, output.style());
    let mut filler = BatchWriter::new(ingest, arguments.batch, acknowledge, output);
    if arguments.skip_unreadable {
        filler.on_refusal = OnRejectedRecord::Skip;
    }
    let mut databases = DatabaseMapping::new(arguments, context);
    let file = (source, format, place.input_name());
    let read = lines(&mut filler, &mut databases, &mut definitions, &mut unreadable, file);
    let result = finish(&mut filler, read);
    report_refused(&filler, &mut unreadable)?;
    let records = filler.stored;
    let batches = filler.batches;
    let closed = filler.close();
    result?;
    closed?;
    if output.style() == OutputStyle::Text && acknowledge == AcknowledgeMode::EachBatch {
        return Ok(());
    }
    let mut json = json!({ "records": records, "batches": batches });
    let mut text = format!("imported {}", pluralize(records, "record"));
    unreadable.append_skipped_count(&mut json, &mut text);
    output.print_result(&json, &text)
}

/// Reports the records that were skipped because the server rejected them.
fn report_refused(filler: &BatchWriter<'_>, unreadable: &mut UnreadableKeys) -> Result<()> {
    filler.reasons.iter().try_for_each(|reason| match reason {
        Failure::Reported { message, .. } => unreadable.skip_or_fail(message),
        Failure::Shown { .. } | Failure::ReaderGone => Ok(()),
    })
}

/// Fails with [`Exit::Input`] if the file is a directory, such as a store or a backup.
fn refuse_directory(place: &FileArg, context: &Context) -> Result<()> {
    let FileArg::File(path) = place else { return Ok(()) };
    if !path.is_dir() {
        return Ok(());
    }
    let shown = path.display();
    let restore = CommandLine::in_directory("NEW").append_unquoted("restore").argument(path);
    let (text, advice) = if logical_backup::is_backup_directory(path) {
        let text = format!("{shown} is a backup, not a file");
        (text, format!("{restore} creates a store from it"))
    } else if matches!(KvStore::find_store_folder(&OsDisk::new(), path), Ok(Some(_))) {
        let export = CommandLine::in_directory(path).append_unquoted("export all.jsonl");
        let import = context.command_line().append_unquoted("import all.jsonl");
        let text = format!("{shown} is a store or a backup, not a file");
        (text, format!("{restore} copies it, and {export}, then {import} adds its records"))
    } else {
        return Err(Failure::new(Exit::Input, format!("{shown} is a directory, not a file")));
    };
    Err(Failure::new(Exit::Input, text).with_hint_if_exit_code(Exit::Input, advice))
}

/// Fails with [`Exit::Usage`] if options were given that apply only to imports from Redis.
fn refuse_selection(arguments: &ImportArgs, format: Format) -> Result<()> {
    let has_databases = format == Format::Jsonl;
    if !arguments.strict && (has_databases || arguments.db.is_none()) && arguments.pattern.is_none()
    {
        return Ok(());
    }
    let text = "--match, --db and --strict are for --from, and for RDB files of Redis";
    Err(Failure::new(Exit::Usage, text))
}

/// Returns a hint that explains how to import the keys of a Redis append-only file.
pub fn aof_import_hint(context: &Context) -> String {
    let import = context.command_line().append_unquoted("import --from redis://127.0.0.1:PORT");
    format!("start redis-server with this file, then copy its keys: {import}")
}

/// Fails with [`Exit::Input`] if the file's first bytes, `start`, show that it is not plain text.
/// `format` is the format implied by the file name, if any.
fn refuse_foreign(
    place: &FileArg,
    start: &[u8],
    format: Option<&Format>,
    context: &Context,
) -> Result<()> {
    let (FileArg::File(path), Some(kind)) = (place, NonTextFileKind::detect(start)) else {
        return Ok(());
    };
    let import = context.command_line().append_unquoted("import");
    let (what, advice) = match kind {
        // Do not reject JSON input if the format is `jsonl` or `tsv`. Those parsers either accept
        // it or report the offending line.
        NonTextFileKind::Json if matches!(format, Some(Format::Jsonl | Format::Tsv)) => {
            return Ok(());
        }
        NonTextFileKind::Json => {
            let import = import.argument(path).append_unquoted("--format jsonl");
            ("has JSON objects", format!("{import} stores their keys and values"))
        }
        NonTextFileKind::AppendOnly => {
            ("is an append-only file of Redis", aof_import_hint(context))
        }
        NonTextFileKind::Compressed => ("is compressed", "unpack it first".to_owned()),
    };
    let text = format!("{} {what}, not lines of text", path.display());
    let advice = format!("{advice}; --format lines stores each line as a value");
    Err(Failure::new(Exit::Input, text).with_hint_if_exit_code(Exit::Input, advice))
}

/// The reason why an import stopped reading its input early.
enum Stop {
    /// An input line is invalid. Holds the error message.
    BadLine(String),
    /// Storing a batch, reading the file or printing an acknowledgement failed.
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

/// Reads all lines and submits them in batches. The caller must submit the final, partial batch.
fn lines(
    filler: &mut BatchWriter<'_>,
    databases: &mut DatabaseMapping,
    definitions: &mut DefinitionImporter,
    unreadable: &mut UnreadableKeys,
    (mut source, format, name): (InputFile, Format, String),
) -> std::result::Result<(), Stop> {
    let mut progress = Progress::new("importing", Unit::Bytes);
    let mut line = Vec::new();
    let mut number = 0;
    let mut bytes = 0;
    while source.read_line(&mut line, MAX_LINE_LENGTH)? {
        number += 1;
        bytes += line.len() as u64;
        let item = match read(&line, format, number) {
            Ok(item) => item,
            // A line that exceeds the maximum length cannot be skipped, because its unread part
            // would be parsed as the next line.
            Err(detail) if unreadable.may_skip() && line.len() < MAX_LINE_LENGTH => {
                unreadable.skip_or_fail(&format!("{name}:{number}: {detail}"))?;
                None
            }
            Err(detail) => return Err(Stop::BadLine(format!("{name}:{number}: {detail}"))),
        };
        match item {
            Some(ParsedLine::Record(database, operation))
                if databases.select(database, filler)? =>
            {
                filler.add(operation)?;
            }
            Some(ParsedLine::Catalog(entry)) => _ = definitions.add(&entry, filler)?,
            Some(ParsedLine::Record(..)) | None => {}
        }
        if filler.is_full() {
            filler.submit()?;
            progress.update(bytes, source.length);
        }
    }
    Ok(())
}

/// Parses and validates one input line. Returns `None` if it is blank.
fn read(
    line: &[u8],
    format: Format,
    number: u64,
) -> std::result::Result<Option<ParsedLine>, String> {
    let line = match line.strip_suffix(b"\n") {
        Some(line) => line,
        None if line.len() == MAX_LINE_LENGTH => return Err("line too long".to_owned()),
        None => line,
    };
    let line = if number == 1 { format.strip_bom(line) } else { line };
    let item = format.parse(line, number)?;
    if let Some(ParsedLine::Record(_, operation)) = &item
        && let Some(unfit) = OversizedRecord::from_operation(operation)
    {
        return Err(unfit.error_message());
    }
    Ok(item)
}

/// Waits until all submitted records are stored. If reading stopped at an invalid line, the records
/// before that line are still stored.
fn finish(filler: &mut BatchWriter<'_>, read: std::result::Result<(), Stop>) -> Result<()> {
    let read = match read {
        Ok(()) => filler.submit().map_err(Stop::Failed),
        Err(Stop::BadLine(message)) => match filler.submit() {
            Ok(()) => Err(Stop::BadLine(message)),
            Err(failure) => Err(Stop::Failed(failure)),
        },
        failed => failed,
    };
    let committed = filler.await_commits();
    let stored = pluralize(filler.stored, "record");
    let after = |failure: Failure| match (filler.stored, filler.beyond.unwrap_or(0)) {
        (0, 0) => failure.with_prefix("after 0 records"),
        (_, 0) => failure.with_partial_progress(&stored),
        (_, beyond) => failure
            .with_partial_progress(&format!("{stored} (and {})", pluralize(beyond, "later one"))),
    };
    match read {
        Err(Stop::Failed(failure)) => Err(after(failure)),
        read => {
            committed.map_err(after)?;
            let Err(Stop::BadLine(message)) = read else { return Ok(()) };
            let message = format!("{message}; stored before this line: {stored}");
            Err(Failure::new(Exit::Input, message)
                .with_hint_if_exit_code(Exit::Input, unreadable::SKIP_UNREADABLE_HINT))
        }
    }
}
