//! `list`: prints the keys.

use super::Context;
use crate::arguments::ListArgs;
use crate::exit::Exit;
use crate::failure::{Result, warn};
use crate::formats::escape;
use crate::json_encoding::{
    JsonEntry, JsonValue, ValueVisibility, type_name, value_to_json_fields,
};
use crate::output::{Output, OutputStyle, pluralize};
use crate::store::{Direction, IterationControl, KeyRange, Query, Record, RecordDetail};

pub fn run(arguments: &ListArgs, context: &Context, output: &mut Output) -> Result<()> {
    let prefix = match &arguments.prefix {
        Some(text) => arguments.spelling.decode_key(text)?,
        None => Vec::new(),
    };
    let [from, to] = arguments.span.bounds(arguments.spelling)?;
    let direction = if arguments.reverse { Direction::Backward } else { Direction::Forward };
    let span = KeyRange { from: from.as_deref(), to: to.as_deref(), direction };
    let values = if arguments.values { ValueVisibility::Shown } else { ValueVisibility::Hidden };
    let detail = match (values, output.style()) {
        (ValueVisibility::Hidden, OutputStyle::Text) => RecordDetail::Key,
        (ValueVisibility::Hidden, OutputStyle::Json) => RecordDetail::Expiry,
        (ValueVisibility::Shown, OutputStyle::Text) => RecordDetail::Value,
        (ValueVisibility::Shown, OutputStyle::Json) => RecordDetail::Everything,
    };
    let mut store = context.open_for_read()?;
    let mut left = arguments.limit.unwrap_or(usize::MAX);
    if left == 0 {
        return Ok(());
    }
    let left_out = store.list(&Query { prefix: &prefix, span, detail }, &mut |record| {
        match output.style() {
            OutputStyle::Json => output.write_json(&JsonEntry::new(&record, values))?,
            OutputStyle::Text => output.write_bytes(&text(&record, values))?,
        }
        left -= 1;
        Ok(if left == 0 { IterationControl::Stop } else { IterationControl::Continue })
    })?;
    if left_out > 0 {
        let keys = pluralize(left_out, "key");
        let message = format!("skipped {keys} of unknown types");
        warn(output.style(), Exit::Input, &message);
    }
    Ok(())
}

fn text(record: &Record, values: ValueVisibility) -> Vec<u8> {
    let mut line = Vec::new();
    escape(&record.key, &mut line);
    if values == ValueVisibility::Shown {
        line.push(b'\t');
        match type_name(record.tag, &record.value) {
            None => escape(&record.value, &mut line),
            Some(name) => match value_to_json_fields(record.tag, &record.value).0 {
                Some(JsonValue::Collection(json)) => escape(json.to_string().as_bytes(), &mut line),
                _ => line.extend_from_slice(format!("({name})").as_bytes()),
            },
        }
    }
    line.push(b'\n');
    line
}
