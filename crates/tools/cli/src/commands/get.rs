//! `get`: prints the value of a key.

use serde_json::json;

use super::Context;
use crate::arguments::GetArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{FileArg, OutputFile};
use crate::json_encoding::{JsonEntry, ValueVisibility, format_key_for_message, type_name};
use crate::output::{Output, OutputStyle};
use crate::store::{Record, RecordDetail};

pub fn run(arguments: &GetArgs, context: &Context, output: &mut Output) -> Result<()> {
    let key = arguments.spelling.decode_key(&arguments.key)?;
    let detail = match output.style() {
        OutputStyle::Text => RecordDetail::Value,
        OutputStyle::Json => RecordDetail::Everything,
    };
    let record = context.open_for_read()?.get_record(&key, detail)?;
    let record = record.ok_or_else(Failure::key_not_found)?;
    if output.style() == OutputStyle::Text || arguments.output.is_some() {
        refuse_collection(&record)?;
    }
    if let Some(path) = &arguments.output {
        let place = FileArg::File(path.clone());
        return save(&record, &place, output);
    }
    match output.style() {
        OutputStyle::Json => output.write_json(&JsonEntry::new(&record, ValueVisibility::Shown)),
        OutputStyle::Text => {
            output.write_bytes(&record.value)?;
            if arguments.raw { Ok(()) } else { output.write_bytes(b"\n") }
        }
    }
}

/// Fails with [`Exit::Input`] if the value is not a string, because its internal encoding is
/// meaningless to users. Such values can be printed with `--json`.
fn refuse_collection(record: &Record) -> Result<()> {
    let Some(name) = type_name(record.tag, &record.value) else { return Ok(()) };
    let text =
        format!("{} has a value of type {name}, not a string", format_key_for_message(&record.key));
    let advice = "add --json to print it";
    Err(Failure::new(Exit::Input, text).with_hint_if_exit_code(Exit::Input, advice))
}

fn save(record: &Record, place: &FileArg, output: &mut Output) -> Result<()> {
    let mut target = OutputFile::create(place, output)?;
    target.write(&record.value)?;
    target.finish()?;
    match output.style() {
        OutputStyle::Text => Ok(()),
        OutputStyle::Json => output.write_json(&json!({
            "bytes": record.value.len(),
            "version": record.version,
            "expires_at": record.expires_at.map(|at| at.0),
        })),
    }
}
