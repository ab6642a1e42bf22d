//! `rm`: removes keys.

use std::ffi::OsString;

use aryavarth::Create;

use super::Context;
use crate::arguments::RmArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Runs `rm`. If any key does not exist, removes the others and then fails with [`Exit::NotFound`].
pub fn run(arguments: &RmArgs, context: &Context) -> Result<()> {
    let keys = arguments.keys.iter().map(|text| arguments.spelling.decode_key(text));
    let keys: Vec<Vec<u8>> = keys.collect::<Result<_>>()?;
    let mut store = context.open_for_write(Create::Never)?;
    let found = store.remove(&keys)?;
    store.close()?;
    let asked = arguments.keys.iter().zip(found);
    let missing: Vec<&OsString> = asked.filter(|(_, found)| !found).map(|(text, _)| text).collect();
    if missing.is_empty() { Ok(()) } else { Err(not_found(&missing, arguments.keys.len())) }
}

fn not_found(missing: &[&OsString], asked: usize) -> Failure {
    if asked == 1 {
        return Failure::key_not_found();
    }
    let keys: Vec<String> = missing.iter().map(|key| key.display().to_string()).collect();
    Failure::new(Exit::NotFound, format!("Key not found: {}", keys.join(", ")))
}
