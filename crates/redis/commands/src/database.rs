//! Parses database indexes in command arguments.

use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, parse_integer};
use aryavarth_topology::Database;

pub const OUT_OF_RANGE: CommandError = CommandError::text("ERR DB index is out of range");

/// Parses a database index, and checks that clients may select it.
pub fn parse(cx: &Context<'_, '_>, word: &[u8]) -> Result<Database, CommandError> {
    let number = parse_integer(word)?;
    if i32::try_from(number).is_err() {
        let least = i32::MIN;
        let most = i32::MAX;
        let text = format!("ERR value is out of range, value must between {least} and {most}");
        return Err(CommandError::new(text));
    }
    cx.find_database(number).ok_or(OUT_OF_RANGE)
}
