//! The line-oriented file formats of `import` and `export`.
//!
//! | format | each line | preserves |
//! |---|---|---|
//! | `jsonl` | `{"cmd":"Set","key":"k","value":"v"}` | everything: binary data, types, expiry, databases, functions and deletions |
//! | `tsv` | key TAB value, with `\t` `\n` `\r` `\\` escaped | binary data, but not expiry |
//! | `lines` | a value, whose key is the line number, starting at 1 | values without newlines |
//!
//! The formats round-trip: exporting, importing into an empty store and exporting again produces
//! identical bytes, except for the order of set members. An export always ends with a newline.

mod collections;
mod foreign;
mod jsonl;
mod lines;
mod tsv;

use aryavarth::{UnixMillis, ValueTag};
use aryavarth_types::catalog;
use aryavarth_types::rdb;
use clap::ValueEnum;
use clap::builder::PossibleValue;

pub use collections::to_json as collection_to_json;
pub use foreign::NonTextFileKind;
pub use jsonl::{JsonRecord, write_catalog_entry};
pub use tsv::escape;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::files::FileArg;
use crate::json_encoding::{format_key_for_message, type_name};
use crate::store::Record;

/// The byte order mark, with which some programs start UTF-8 files.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// One JSON object per line, as printed by `log`; preserves everything.
    Jsonl,
    /// Tab-separated key and value, with \t \n \r \\ escapes; does not preserve expiry.
    Tsv,
    /// One value per line, with the line number as its key; does not preserve expiry.
    Lines,
}

/// The formats of `export`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportFormat {
    Records(Format),
    /// An RDB file. Holds the newest RDB version that may be used if the data requires it.
    Rdb(rdb::Format),
}

impl ValueEnum for ExportFormat {
    fn value_variants<'a>() -> &'a [ExportFormat] {
        &[
            ExportFormat::Records(Format::Jsonl),
            ExportFormat::Records(Format::Tsv),
            ExportFormat::Records(Format::Lines),
            ExportFormat::Rdb(rdb::Format::Redis8_6),
            ExportFormat::Rdb(rdb::Format::Valkey9),
            ExportFormat::Rdb(rdb::Format::Redis7),
        ]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        match self {
            ExportFormat::Records(format) => format.to_possible_value(),
            ExportFormat::Rdb(newest) => {
                let (name, help) = match newest {
                    rdb::Format::Redis8_6 => (
                        "rdb",
                        "RDB file for Redis 7.0 or later; needs Redis 7.4 if hash fields have expiry \
                         times, and Redis 8.6 if streams have idempotent producers",
                    ),
                    rdb::Format::Valkey9 => (
                        "rdb-valkey",
                        "RDB file for Valkey; needs Valkey 9 if hash fields have expiry times, and \
                         cannot hold the idempotent producers of streams",
                    ),
                    _ => (
                        "rdb-7.0",
                        "RDB file that Redis 7.0 can load; cannot hold the expiry times of hash \
                         fields or the idempotent producers of streams",
                    ),
                };
                Some(PossibleValue::new(name).help(help))
            }
        }
    }
}

impl ExportFormat {
    /// Infers the export format from a file name. Fails in the same cases as
    /// [`Format::from_file_name`].
    pub fn from_file_name(file: &FileArg) -> std::result::Result<ExportFormat, Failure> {
        match file {
            FileArg::File(path)
                if path.extension().is_some_and(|it| it.eq_ignore_ascii_case("rdb")) =>
            {
                Ok(ExportFormat::Rdb(rdb::Format::Redis8_6))
            }
            _ => Format::from_file_name(file).map(ExportFormat::Records),
        }
    }
}

/// The part of a record that is lost when it is written in a given format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormatDataLoss {
    /// The key is lost because it differs from the line number.
    Key,
    /// The key's expiry time is lost.
    Expiry,
}

/// The parsed content of one input line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParsedLine {
    /// A database number and the write to apply to that database.
    Record(u64, Operation),
    Catalog(catalog::CatalogEntry),
}

/// A write to a single key, read from an input file or a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Set {
        key: Vec<u8>,
        value: Vec<u8>,
        /// The tag that identifies the value's type.
        tag: ValueTag,
        expires_at: Option<UnixMillis>,
    },
    Remove {
        key: Vec<u8>,
    },
}

impl Operation {
    /// Creates an operation that sets `key` to a string with no expiry.
    pub fn set(key: Vec<u8>, value: Vec<u8>) -> Operation {
        Operation::Set { key, value, tag: ValueTag::PLAIN, expires_at: None }
    }

    pub fn key(&self) -> &[u8] {
        match self {
            Operation::Set { key, .. } | Operation::Remove { key } => key,
        }
    }

    /// Returns the value to be written, or an empty slice for a removal.
    pub fn value(&self) -> &[u8] {
        match self {
            Operation::Set { value, .. } => value,
            Operation::Remove { .. } => &[],
        }
    }
}

impl Format {
    /// Infers the format from a file name. There is deliberately no fallback, because a wrong guess
    /// would lose data on export or create bogus records on import. Fails with [`Exit::Usage`] if
    /// the extension is unknown.
    pub fn from_file_name(file: &FileArg) -> std::result::Result<Format, Failure> {
        Format::of_extension(file).ok_or_else(|| {
            let text = "unknown format: use a file name that ends in .jsonl, .tsv or .txt, or the option --format";
            Failure::new(Exit::Usage, text)
        })
    }

    fn of_extension(place: &FileArg) -> Option<Format> {
        let FileArg::File(path) = place else { return Some(Format::Jsonl) };
        let extension = path.extension().and_then(|extension| extension.to_str());
        match extension.map(str::to_ascii_lowercase).as_deref() {
            Some("jsonl" | "ndjson" | "json") => Some(Format::Jsonl),
            Some("tsv") => Some(Format::Tsv),
            Some("txt") => Some(Format::Lines),
            _ => None,
        }
    }

    /// Returns the part of `record` that would be lost by writing it as line `line_number` in this
    /// format.
    pub fn detect_data_loss(self, record: &Record, line_number: u64) -> Option<FormatDataLoss> {
        match self {
            Format::Lines if record.key != line_number.to_string().as_bytes() => {
                Some(FormatDataLoss::Key)
            }
            Format::Tsv | Format::Lines if record.expires_at.is_some() => {
                Some(FormatDataLoss::Expiry)
            }
            _ => None,
        }
    }

    /// Removes a byte order mark from the first line.
    pub fn strip_bom(self, line: &[u8]) -> &[u8] {
        match self {
            Format::Jsonl | Format::Tsv => line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line),
            // The `lines` format treats every byte as part of the value, even a byte order mark.
            Format::Lines => line,
        }
    }

    /// Adds a byte order mark to the first line if its own first bytes would be mistaken for one.
    pub fn escape_leading_bom(self, line: &mut Vec<u8>) {
        if self.strip_bom(line).len() < line.len() {
            line.splice(..0, BYTE_ORDER_MARK.iter().copied());
        }
    }

    /// Parses line `number`, given without its newline. Returns `None` for a blank `jsonl` line, or
    /// an error message if the line is invalid.
    pub fn parse(self, line: &[u8], number: u64) -> Result<Option<ParsedLine>, String> {
        match self {
            Format::Jsonl => jsonl::parse(line),
            Format::Tsv => Ok(Some(ParsedLine::Record(0, tsv::parse(line)?))),
            Format::Lines => Ok(Some(ParsedLine::Record(0, lines::parse(line, number)))),
        }
    }

    /// Appends `record` as one line. Only `jsonl` includes the database number. Returns an error
    /// message if the format cannot represent the record.
    pub fn write(self, database: u64, record: &Record, line: &mut Vec<u8>) -> Result<(), String> {
        if let (Format::Tsv | Format::Lines, Some(name)) =
            (self, type_name(record.tag, &record.value))
        {
            let key = format_key_for_message(&record.key);
            return Err(format!("{key} has a value of type {name}: only jsonl preserves types"));
        }
        match self {
            Format::Jsonl => jsonl::write(database, record, line),
            Format::Tsv => tsv::write(record, line),
            Format::Lines => lines::write(record, line)?,
        }
        line.push(b'\n');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &[u8], value: &[u8], expires_at: Option<u64>) -> Record {
        let tag = ValueTag::PLAIN;
        let expires_at = expires_at.map(UnixMillis);
        Record { key: key.to_vec(), value: value.to_vec(), tag, version: Some(1), expires_at }
    }

    fn line(format: Format, record: &Record) -> Vec<u8> {
        let mut line = Vec::new();
        format.write(0, record, &mut line).unwrap();
        assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
        assert_eq!(line.pop(), Some(b'\n'));
        line
    }

    #[test]
    fn the_name_selects_the_format() {
        let formats = [
            ("a.jsonl", Format::Jsonl),
            ("a.NDJSON", Format::Jsonl),
            ("/x.y/a.json", Format::Jsonl),
            ("a.tsv", Format::Tsv),
            ("words.txt", Format::Lines),
            ("-", Format::Jsonl),
        ];
        let reported =
            |name: &str| Format::of_extension(&FileArg::from(std::ffi::OsString::from(name)));
        for (name, format) in formats {
            assert_eq!(reported(name), Some(format), "{name}");
        }
        assert_eq!(
            (reported("words"), reported("/dev/stdin"), reported("a.jsonl.bak")),
            (None, None, None)
        );
    }

    #[test]
    fn what_is_written_is_read_back() {
        let every_byte: Vec<u8> = (0..=255).collect();
        let entries = [
            entry(b"key", b"value", None),
            entry(b"key", b"", Some(1_800_000_000_000)),
            entry("clé\t\"\\".as_bytes(), "a\nb\r\u{0}\\n".as_bytes(), None),
            entry(&every_byte, &every_byte, Some(0)),
        ];
        for entry in entries {
            for format in [Format::Jsonl, Format::Tsv] {
                let expires_at = entry.expires_at.filter(|_| format == Format::Jsonl);
                let key = entry.key.clone();
                let value = entry.value.clone();
                let read = format.parse(&line(format, &entry), 1);
                let tag = ValueTag::PLAIN;
                assert_eq!(
                    read,
                    Ok(Some(ParsedLine::Record(0, Operation::Set { key, value, tag, expires_at })))
                );
            }
        }
    }

    #[test]
    fn only_jsonl_has_types() {
        for number in [6, ValueTag::MAX] {
            let tag = ValueTag::new(number);
            let record = Record { tag, ..entry(b"key", b"\0\xff", None) };
            let written = line(Format::Jsonl, &record);
            let key = record.key.clone();
            let value = record.value.clone();
            let read = Format::Jsonl.parse(&written, 1);
            assert_eq!(
                read,
                Ok(Some(ParsedLine::Record(
                    0,
                    Operation::Set { key, value, tag, expires_at: None }
                )))
            );
            assert!(Format::Tsv.write(0, &record, &mut Vec::new()).is_err());
            assert!(Format::Lines.write(0, &record, &mut Vec::new()).is_err());
        }
    }

    #[test]
    fn lines_hold_values_without_newlines() {
        let read = Format::Lines.parse(b" \xffx\r", 7);
        let key = b"7".to_vec();
        let value = b" \xffx\r".to_vec();
        assert_eq!(read, Ok(Some(ParsedLine::Record(0, Operation::set(key, value)))));
        assert_eq!(line(Format::Lines, &entry(b"7", b" \xffx\r", None)), b" \xffx\r");
        assert!(Format::Lines.write(0, &entry(b"7", b"a\nb", None), &mut Vec::new()).is_err());
    }
}
