//! `list`: prints the keys.

use super::Context;
use crate::arguments::List;
use crate::exit::Exit;
use crate::failure::{Result, warn};
use crate::formats::escape;
use crate::output::{Output, Style, counted};
use crate::spelling::{JsonEntry, JsonValue, Values, spell_value, type_name};
use crate::store::{Detail, Direction, Flow, Query, Record, Span};

pub fn run(arguments: &List, context: &Context, output: &mut Output) -> Result<()> {
    let prefix = match &arguments.prefix {
        Some(text) => arguments.spelling.bytes(text)?,
        None => Vec::new(),
    };
    let [from, to] = arguments.span.bounds(arguments.spelling)?;
    let direction = if arguments.reverse { Direction::Backward } else { Direction::Forward };
    let span = Span { from: from.as_deref(), to: to.as_deref(), direction };
    let values = if arguments.values { Values::Shown } else { Values::Hidden };
    let detail = match (values, output.style()) {
        (Values::Hidden, Style::Text) => Detail::Key,
        (Values::Hidden, Style::Json) => Detail::Expiry,
        (Values::Shown, Style::Text) => Detail::Value,
        (Values::Shown, Style::Json) => Detail::Everything,
    };
    let mut store = context.read()?;
    let mut left = arguments.limit.unwrap_or(usize::MAX);
    if left == 0 {
        return Ok(());
    }
    let left_out = store.list(&Query { prefix: &prefix, span, detail }, &mut |record| {
        match output.style() {
            Style::Json => output.json(&JsonEntry::new(&record, values))?,
            Style::Text => output.bytes(&text(&record, values))?,
        }
        left -= 1;
        Ok(if left == 0 { Flow::Stop } else { Flow::Continue })
    })?;
    if left_out > 0 {
        let keys = counted(left_out, "key");
        let message = format!("skipped {keys} of unknown types");
        warn(output.style(), Exit::Input, &message);
    }
    Ok(())
}

fn text(record: &Record, values: Values) -> Vec<u8> {
    let mut line = Vec::new();
    escape(&record.key, &mut line);
    if values == Values::Shown {
        line.push(b'\t');
        match type_name(record.tag, &record.value) {
            None => escape(&record.value, &mut line),
            Some(name) => match spell_value(record.tag, &record.value).0 {
                Some(JsonValue::Collection(json)) => escape(json.to_string().as_bytes(), &mut line),
                _ => line.extend_from_slice(format!("({name})").as_bytes()),
            },
        }
    }
    line.push(b'\n');
    line
}
