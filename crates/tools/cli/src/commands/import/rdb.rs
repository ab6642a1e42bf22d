//! `import dump.rdb`: loads the keys and expiry times from a Redis or Valkey RDB file.
//!
//! The file is streamed, so only one value is decoded at a time. Each database is imported under
//! the same number unless the user selects a single one.

use std::io::BufRead;
use std::path::Path;

use aryavarth::UnixMillis;
use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_query::{Dictionary, IndexDefinition, SearchError};
use aryavarth_types::catalog::CatalogEntry;
use aryavarth_types::glob::Pattern;
use aryavarth_types::rdb::{
    RdbEntry, RdbError, RdbItem, RdbReader, RdbValue, catalog_entry_from_library,
};
use aryavarth_types::types;
use aryavarth_types::validity::ValueValidationError;
use serde_json::json;

use crate::arguments::ImportArgs;
use crate::commands::batch_writer::{AcknowledgeMode, BatchWriter, OnRejectedRecord};
use crate::commands::definitions::{DefinitionImporter, display_name};
use crate::commands::skipped::SkipReport;
use crate::commands::unreadable::UnreadableKeys;
use crate::commands::{Context, StoreLocation, import};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{FileArg, InputFile, mark_rdb_superseded};
use crate::formats::Operation;
use crate::json_encoding::format_key_for_message;
use crate::output::{Output, OutputStyle, pluralize};
use crate::progress::{Progress, Unit};
use crate::remote::now;

/// Number of items between two updates of the progress bar.
const PROGRESS_STEP: u64 = 1024;

/// Imports the RDB file called `name`. Fails with [`Exit::Input`] if the file is corrupt or
/// truncated, in which case the keys before that offset are stored. Without `--skip-unreadable`, it
/// also fails if a value is invalid or a key cannot be stored.
pub fn run(
    source: InputFile,
    name: &str,
    arguments: &ImportArgs,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let style = output.style();
    let length = source.length;
    let fail = |error| failure(name, error, context);
    let mut rdb = RdbReader::open(source.into_reader(), MAX_VALUE_LENGTH).map_err(fail)?;
    // Read the first item before opening the store, so that an invalid file does not create an
    // empty store.
    let first = rdb.read_item().map_err(fail)?;
    let acknowledge = AcknowledgeMode::from_arguments(arguments);
    let path = match &arguments.file {
        Some(FileArg::File(path)) => Some(path.as_path()),
        _ => None,
    };
    let mut filler =
        BatchWriter::new(context.open_for_ingest(path)?, arguments.batch, acknowledge, output);
    filler.on_refusal = OnRejectedRecord::Skip;
    let pattern = arguments.pattern.as_ref().map(|text| Pattern::new(text.as_encoded_bytes()));
    let mut loader = Loader {
        filler: &mut filler,
        skipped: SkipReport::default(),
        unreadable: UnreadableKeys::new(arguments.skip_unreadable, style),
        pattern,
        databases: DatabaseMapping::new(arguments, context),
        definitions: DefinitionImporter::new(arguments, arguments.db, context, style),
    };
    let read = loader.load(first, rdb, length, &fail);
    let Loader { mut skipped, unreadable, .. } = loader;
    let (stored, outcome) = skipped.finish(filler, read, style);
    let part = pluralize(stored, "record");
    outcome.map_err(|failure| match stored {
        0 => failure.with_prefix("after 0 records"),
        _ => failure.with_partial_progress(&part),
    })?;
    if let StoreLocation::Directory(directory) = context.location()
        && let Some(file) = path
    {
        mark_rdb_superseded(directory, file)?;
    }
    if style == OutputStyle::Json || acknowledge == AcknowledgeMode::Nothing {
        let mut json = json!({ "records": stored, "skipped": skipped });
        let mut text = format!("imported {part}{}", skipped.summary_suffix());
        unreadable.append_skipped_count(&mut json, &mut text);
        output.print_result(&json, &text)?;
    }
    skipped.warn_or_fail(arguments, style)
}

fn failure(name: &str, error: RdbError, context: &Context) -> Failure {
    match error {
        RdbError::Io(error) => Failure::from_file_error("read", Path::new(name), &error),
        RdbError::AppendOnly => Failure::new(Exit::Input, format!("{name}: {error}"))
            .with_hint_if_exit_code(Exit::Input, import::aof_import_hint(context)),
        error => Failure::new(Exit::Input, format!("{name}: {error}")),
    }
}

/// Returns whether the server address selects a database other than 0.
fn has_target(context: &Context) -> bool {
    match context.location() {
        StoreLocation::Server(endpoint) => {
            endpoint.address.database.is_some_and(|number| number != 0)
        }
        // A store in a local directory needs no check here. If `--keyspace` was given, any attempt
        // to switch databases fails anyway.
        StoreLocation::Directory(_) => false,
    }
}

/// Maps the databases of a file to those of the target.
pub struct DatabaseMapping {
    /// The single source database selected with `--db`. It is loaded into whichever target database
    /// the user chose.
    only: Option<u64>,
    has_target: bool,
    /// The target database currently being written.
    current: u64,
}

impl DatabaseMapping {
    pub fn new(arguments: &ImportArgs, context: &Context) -> DatabaseMapping {
        DatabaseMapping { only: arguments.db, has_target: has_target(context), current: 0 }
    }

    /// Switches to the file's database `number`, and returns whether its keys should be imported.
    pub fn select(&mut self, number: u64, batch_writer: &mut BatchWriter<'_>) -> Result<bool> {
        if let Some(only) = self.only {
            return Ok(number == only);
        }
        if number == self.current {
            return Ok(true);
        }
        if self.has_target {
            let text = "several databases cannot be copied into one: choose one with --db";
            return Err(Failure::new(Exit::Usage, text));
        }
        batch_writer.select(number)?;
        self.current = number;
        Ok(true)
    }
}

struct Loader<'f, 'o> {
    filler: &'f mut BatchWriter<'o>,
    skipped: SkipReport,
    unreadable: UnreadableKeys,
    pattern: Option<Pattern>,
    databases: DatabaseMapping,
    definitions: DefinitionImporter,
}

impl Loader<'_, '_> {
    /// Loads the remaining items of the RDB file. `next` is the first of them, which the caller has
    /// already read.
    fn load(
        &mut self,
        mut next: Option<RdbItem>,
        mut rdb: RdbReader<impl BufRead>,
        length: Option<u64>,
        fail: &dyn Fn(RdbError) -> Failure,
    ) -> Result<()> {
        let mut progress = Progress::new("importing", Unit::Bytes);
        let mut seen = 0_u64;
        let mut is_wanted = true;
        while let Some(item) = next {
            match item {
                RdbItem::Database(number) => {
                    is_wanted = self.databases.select(number, self.filler)?
                }
                RdbItem::Library(code) => {
                    let entry = catalog_entry_from_library(code);
                    self.skipped.store_catalog_entry(&entry, &mut self.definitions, self.filler)?;
                }
                RdbItem::Index(index) => {
                    let error = IndexDefinition::from_entry(&index).err();
                    self.store_if_valid(&CatalogEntry::Index(index), error)?;
                }
                RdbItem::Dictionary(dictionary) => {
                    let error = Dictionary::new(dictionary.clone()).err();
                    self.store_if_valid(&CatalogEntry::Dictionary(dictionary), error)?;
                }
                RdbItem::Entry(entry) if is_wanted && self.matches(&entry.key) => {
                    self.store(*entry)?
                }
                RdbItem::Entry(_) | RdbItem::More(_) => {}
                RdbItem::Unsupported(data) => self.skipped.other_data.push(data.to_string()),
            }
            seen += 1;
            if seen.is_multiple_of(PROGRESS_STEP) {
                progress.update(rdb.offset(), length);
            }
            next = rdb.read_item().map_err(fail)?;
        }
        Ok(())
    }

    /// Imports a search index definition or a dictionary. If its validation found an `error`, such
    /// as an unsupported option, it is skipped with a warning and the keys are still imported.
    fn store_if_valid(&mut self, entry: &CatalogEntry, error: Option<SearchError>) -> Result<()> {
        if let Some(error) = error {
            self.definitions.warn_skipped(entry, &error.to_string().escape_debug().to_string());
            self.skipped.other_data.push(display_name(entry));
            return Ok(());
        }
        self.skipped.store_catalog_entry(entry, &mut self.definitions, self.filler)
    }

    fn matches(&self, key: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| pattern.matches(key))
    }

    fn store(&mut self, RdbEntry { key, value, expires_at }: RdbEntry) -> Result<()> {
        let skipped = &mut self.skipped;
        let expires_at = expires_at.map(UnixMillis);
        if expires_at.is_some_and(|at| at <= now()) {
            skipped.expired += 1;
            return Ok(());
        }
        let packed = match value {
            RdbValue::Object(object) => types::pack(object),
            RdbValue::Malformed | RdbValue::Substring { .. } | RdbValue::Commands(_) => {
                Err(ValueValidationError::Malformed)
            }
            // Old Redis releases sometimes saved empty collections. Skip them, as Redis does.
            RdbValue::Invalid(ValueValidationError::Empty) => return Ok(()),
            RdbValue::Invalid(defect) => Err(defect),
            RdbValue::TooLong => {
                skipped.record_oversized_value(&key);
                return Ok(());
            }
            RdbValue::Unsupported(name) => {
                *skipped.types.entry(name).or_default() += 1;
                return Ok(());
            }
        };
        let Ok((tag, value)) = packed else {
            return self.unreadable.skip_or_fail(&format!(
                "{} has a corrupt or invalid value",
                format_key_for_message(&key)
            ));
        };
        skipped.store_or_skip(Operation::Set { key, value, tag, expires_at }, self.filler)
    }
}
