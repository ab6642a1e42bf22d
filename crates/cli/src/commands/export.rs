//! `export`: writes all records to a file. Those of a directory are in the order in which they were
//! stored, those of a server in no particular order.

mod dump_file;

use aryavarth::{Error, Export, KvStore, ValueTag};
use serde_json::json;

use super::{Context, Location};
use aryavarth_topology::reserved::is_reserved;

use crate::arguments::Export as Arguments;
use crate::exit::Exit;
use crate::failure::{Failure, Result, finding, print_to_stderr, warn};
use crate::files::{Place, Target};
use crate::formats::{ExportFormat, Format, LeftOut};
use crate::output::{Output, Style, counted, to_json};
use crate::progress::{Progress, Unit};
use crate::remote::RemoteStore;
use crate::store::{Detail, Directory, Flow, LargeCollections, Query, Record, Span};

/// Number of records between two updates of the progress bar.
const PROGRESS_STEP: u64 = 1024;

/// Runs the command. Fails with [`Exit::Damage`] at the first corrupt record, or with
/// `--skip-damaged` after all others are written. Fails with [`Exit::Input`] if the format cannot
/// represent a record.
pub fn run(arguments: &Arguments, context: &Context, output: &mut Output) -> Result<()> {
    let on_damage = if arguments.skip_damaged { OnDamage::LeaveOut } else { OnDamage::Stop };
    let style = output.style();
    let format = match arguments.format {
        Some(format) => format,
        None => ExportFormat::of(&arguments.file)?,
    };
    let mut source = Records::open(context, on_damage)?;
    let target = Target::create(&arguments.file, output)?;
    let mut damage = Damage { on_damage, style, left_out: 0 };
    if let Records::Directory(_, skipped) = &source {
        skipped.iter().for_each(|error| damage.leave_out(error));
    }
    let written = match format {
        ExportFormat::DumpFile => dump_file::write(&mut source, target, &mut damage)?,
        ExportFormat::Records(format) => write(&mut source, target, format, &mut damage)?,
    };
    let left_out = damage.left_out;
    report(&arguments.file, written, left_out, output)?;
    if left_out == 0 {
        return Ok(());
    }
    let places = counted(left_out, "corrupt place");
    let message = format!("skipped {places}{}", source.caveat());
    Err(Failure::new(Exit::Damage, message))
}

/// Writes one record per line, and returns the number of records.
fn write(
    source: &mut Records,
    target: Target<'_>,
    format: Format,
    damage: &mut Damage,
) -> Result<u64> {
    let mut exporter = Exporter {
        target,
        format,
        damage,
        line: Vec::new(),
        written: 0,
        without_key: 0,
        without_expiry: 0,
    };
    match source {
        Records::Directory(directory, _) => {
            exporter.all(directory.keyspace.export()?, &directory.large_collections)?;
        }
        Records::Server(server) => exporter.all_of_server(server)?,
    }
    exporter.warn_of_format();
    let written = exporter.written;
    exporter.target.finish()?;
    Ok(written)
}

/// What to do with a corrupt record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnDamage {
    /// Fail, and write no file.
    Stop,
    /// Write all other records.
    LeaveOut,
}

/// The source of the records.
enum Records {
    /// A store in a directory, and the corruption that was skipped to open it.
    Directory(Box<Directory>, Vec<Error>),
    Server(Box<RemoteStore>),
}

impl Records {
    fn open(context: &Context, on_damage: OnDamage) -> Result<Records> {
        match (context.location(), on_damage) {
            (Location::Server(endpoint), OnDamage::Stop) => {
                Ok(Records::Server(Box::new(RemoteStore::new(endpoint.connect()?))))
            }
            _ => {
                let (store, damage) = open(context, on_damage)?;
                Ok(Records::Directory(Box::new(context.select(store)?), damage))
            }
        }
    }

    /// A warning for records of a store that could only be opened with `salvage`: an older record
    /// of a key counts if the newest is corrupt.
    fn caveat(&self) -> &'static str {
        match self {
            Records::Directory(_, damage) if !damage.is_empty() => {
                "; keys whose newest record is corrupt may have an older value, and removed keys may reappear"
            }
            _ => "",
        }
    }
}

fn open(context: &Context, on_damage: OnDamage) -> Result<(KvStore, Vec<Error>)> {
    match context.read_directory(context.directory()?) {
        Ok(store) => Ok((store, Vec::new())),
        // An invalid line of a KVS1 log is text that the user can correct: there is no store to
        // salvage yet.
        Err(error)
            if on_damage == OnDamage::LeaveOut
                && (matches!(error, Error::Corrupt { .. }) || error.is_unreadable()) =>
        {
            let store = KvStore::salvage(context.directory()?, context.reading())?;
            let mut damage = store.skipped_corruption().to_vec();
            if damage.is_empty() {
                damage.push(error);
            }
            Ok((store, damage))
        }
        Err(error) => Err(error.into()),
    }
}

/// Corrupt records.
struct Damage {
    on_damage: OnDamage,
    style: Style,
    left_out: u64,
}

impl Damage {
    /// Skips a record that cannot be read, if the user wants that.
    fn leave_out_one(&mut self, error: Error) -> Result<()> {
        if self.on_damage == OnDamage::Stop || !is_of_one_record(&error) {
            return Err(error.into());
        }
        self.leave_out(&error);
        Ok(())
    }

    fn leave_out(&mut self, error: &Error) {
        warn(self.style, Exit::Damage, &format!("skipped: {}", finding(error)));
        self.left_out += 1;
    }
}

struct Exporter<'a, 'd> {
    target: Target<'a>,
    format: Format,
    damage: &'d mut Damage,
    /// The current line.
    line: Vec<u8>,
    written: u64,
    /// Numbers of records whose key or expiry the format cannot represent.
    without_key: u64,
    without_expiry: u64,
}

impl Exporter<'_, '_> {
    fn all(&mut self, entries: Export<'_>, large: &LargeCollections) -> Result<()> {
        let mut progress = Progress::new("exporting", Unit::Entries);
        let total = entries.total();
        for entry in entries {
            match entry {
                Ok(entry) if is_reserved(&entry.key) => {}
                Ok(entry) => {
                    let mut leave_out = |error| self.damage.leave_out_one(error);
                    let record = large.resolve(entry.into(), Detail::Everything, &mut leave_out)?;
                    record.map_or(Ok(()), |record| self.write(&record))?;
                }
                Err(error) => self.damage.leave_out_one(error)?,
            }
            if self.written.is_multiple_of(PROGRESS_STEP) {
                progress.update(self.written, Some(total));
            }
        }
        Ok(())
    }

    fn all_of_server(&mut self, server: &mut RemoteStore) -> Result<()> {
        let mut progress = Progress::new("exporting", Unit::Entries);
        let total = server.count(None)?;
        let query = Query { prefix: b"", span: Span::default(), detail: Detail::Everything };
        let mut untyped = 0;
        let unknown = server.list(&query, &mut |record| {
            if self.format != Format::Jsonl && record.tag != ValueTag::PLAIN {
                untyped += 1;
                return Ok(Flow::Continue);
            }
            self.write(&record)?;
            if self.written.is_multiple_of(PROGRESS_STEP) {
                progress.update(self.written, Some(total));
            }
            Ok(Flow::Continue)
        })?;
        for (count, reason) in [
            (unknown, "unknown types"),
            (untyped, "other types than string: --format jsonl preserves them"),
        ] {
            if count > 0 {
                let message = format!("skipped {} of {reason}", counted(count, "key"));
                warn(self.damage.style, Exit::Input, &message);
            }
        }
        Ok(())
    }

    fn write(&mut self, record: &Record) -> Result<()> {
        self.line.clear();
        let held = self.format.write(record, &mut self.line);
        held.map_err(|detail| Failure::new(Exit::Input, detail))?;
        if self.written == 0 {
            self.format.protect_start(&mut self.line);
        }
        self.target.write(&self.line)?;
        self.written += 1;
        match self.format.leaves_out(record, self.written) {
            Some(LeftOut::Key) => self.without_key += 1,
            Some(LeftOut::Expiry) => self.without_expiry += 1,
            None => {}
        }
        Ok(())
    }

    fn warn_of_format(&self) {
        for (count, what) in [(self.without_key, "key"), (self.without_expiry, "expiry")] {
            if count > 0 {
                let records = counted(count, "record");
                let text = format!(
                    "the {what} of {records} is not in the file: --format jsonl preserves it"
                );
                warn(self.damage.style, Exit::Input, &text);
            }
        }
    }
}

/// Whether reading can continue after `error`.
fn is_of_one_record(error: &Error) -> bool {
    error.is_corruption() || matches!(error, Error::Io { .. })
}

/// Prints the result, on standard error if the records go to standard output.
fn report(place: &Place, written: u64, left_out: u64, output: &mut Output) -> Result<()> {
    let json = json!({ "records": written, "damaged": left_out });
    if !place.is_standard_output() {
        return output.result(&json, &format!("exported {}", counted(written, "record")));
    }
    if output.style() == Style::Json {
        print_to_stderr(&to_json(&json));
    }
    Ok(())
}
