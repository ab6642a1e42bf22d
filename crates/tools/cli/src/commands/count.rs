//! `count`: prints the number of keys.

use serde_json::json;

use super::Context;
use crate::arguments::Count;
use crate::failure::Result;
use crate::output::Output;
use crate::store::Span;

pub fn run(arguments: &Count, context: &Context, output: &mut Output) -> Result<()> {
    let prefix =
        arguments.prefix.as_ref().map(|text| arguments.spelling.bytes(text)).transpose()?;
    let [from, to] = arguments.span.bounds(arguments.spelling)?;
    let span = Span { from: from.as_deref(), to: to.as_deref(), ..Span::default() };
    let count = context.read()?.count(prefix.as_deref(), span)?;
    output.result(&json!({ "count": count }), &count.to_string())
}
