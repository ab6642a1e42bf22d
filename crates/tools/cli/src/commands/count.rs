//! `count`: prints the number of keys.

use serde_json::json;

use super::Context;
use crate::arguments::CountArgs;
use crate::failure::Result;
use crate::output::Output;
use crate::store::KeyRange;

pub fn run(arguments: &CountArgs, context: &Context, output: &mut Output) -> Result<()> {
    let prefix =
        arguments.prefix.as_ref().map(|text| arguments.spelling.decode_key(text)).transpose()?;
    let [from, to] = arguments.span.bounds(arguments.spelling)?;
    let span = KeyRange { from: from.as_deref(), to: to.as_deref(), ..KeyRange::default() };
    let count = context.open_for_read()?.count(prefix.as_deref(), span)?;
    output.print_result(&json!({ "count": count }), &count.to_string())
}
