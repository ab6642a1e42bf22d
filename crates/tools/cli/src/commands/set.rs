//! `set`: sets the value of a key.

use std::ffi::OsString;

use aryavarth::Create;

use super::Context;
use crate::arguments::SetArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{FileArg, InputFile};
use crate::store::{SetCondition, SetParams, SetResult};

/// Runs `set`. Fails with [`Exit::NotFound`] if the `--if-absent` or `--if-present` condition is
/// not met.
pub fn run(arguments: SetArgs, context: &Context) -> Result<()> {
    let key = arguments.spelling.decode_key(&arguments.key)?;
    let condition = match (arguments.if_absent, arguments.if_present) {
        (true, _) => SetCondition::IfAbsent,
        (_, true) => SetCondition::IfPresent,
        (false, false) => SetCondition::Always,
    };
    let value = match (arguments.file, arguments.value) {
        (Some(path), _) => InputFile::open(&FileArg::from(path.into_os_string()))?.read_value()?,
        (None, value) => typed_value(value.unwrap_or_default())?,
    };
    // `--if-present` never creates a store.
    let create = if arguments.if_present { Create::Never } else { Create::IfMissing };
    let mut store = context.open_for_write(create)?;
    let result = store.set(&key, &value, SetParams { condition, ttl: arguments.ttl })?;
    store.close()?;
    match result {
        SetResult::Written => Ok(()),
        SetResult::Declined if condition == SetCondition::IfPresent => {
            Err(Failure::key_not_found())
        }
        SetResult::Declined => Err(Failure::new(Exit::NotFound, "Key already there")),
    }
}

fn typed_value(text: OsString) -> Result<Vec<u8>> {
    match FileArg::from(text) {
        FileArg::Standard => InputFile::open(&FileArg::Standard)?.read_value(),
        FileArg::File(text) => Ok(text.into_os_string().into_encoded_bytes()),
    }
}
