//! `get`: prints the value of a key.

use serde_json::json;

use super::Context;
use crate::arguments::Get;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{Place, Target};
use crate::output::{Output, Style};
use crate::spelling::{JsonEntry, Values, named, type_name};
use crate::store::{Detail, Record};

pub fn run(arguments: &Get, context: &Context, output: &mut Output) -> Result<()> {
    let key = arguments.spelling.bytes(&arguments.key)?;
    let detail = match output.style() {
        Style::Text => Detail::Value,
        Style::Json => Detail::Everything,
    };
    let record = context.read()?.entry(&key, detail)?;
    let record = record.ok_or_else(Failure::key_not_found)?;
    if output.style() == Style::Text || arguments.output.is_some() {
        refuse_collection(&record)?;
    }
    if let Some(path) = &arguments.output {
        let place = Place::File(path.clone());
        return save(&record, &place, output);
    }
    match output.style() {
        Style::Json => output.json(&JsonEntry::new(&record, Values::Shown)),
        Style::Text => {
            output.bytes(&record.value)?;
            if arguments.raw { Ok(()) } else { output.bytes(b"\n") }
        }
    }
}

/// Fails with [`Exit::Input`] if the value is not a string, because its internal encoding is
/// meaningless to users. Such values can be printed with `--json`.
fn refuse_collection(record: &Record) -> Result<()> {
    let Some(name) = type_name(record.tag, &record.value) else { return Ok(()) };
    let text = format!("{} has a value of type {name}, not a string", named(&record.key));
    let advice = "add --json to print it";
    Err(Failure::new(Exit::Input, text).hinted(Exit::Input, advice))
}

fn save(record: &Record, place: &Place, output: &mut Output) -> Result<()> {
    let mut target = Target::create(place, output)?;
    target.write(&record.value)?;
    target.finish()?;
    match output.style() {
        Style::Text => Ok(()),
        Style::Json => output.json(&json!({
            "bytes": record.value.len(),
            "version": record.version,
            "expires_at": record.expires_at.map(|at| at.0),
        })),
    }
}
