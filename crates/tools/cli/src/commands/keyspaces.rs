//! `keyspaces`: lists, creates and drops the keyspaces of a store in a directory.

use aryavarth::{Create, Keyspace, KeyspaceInfo};
use serde_json::{Value, json};

use super::Context;
use crate::arguments::{KeyspacesArgs, KeyspacesCommand};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::formats::escape;
use crate::output::{Output, OutputStyle};
use crate::store::{Directory, Store, missing_keyspace_error};

/// Runs `keyspaces`. Fails with [`Exit::NotFound`] if the keyspace to drop does not exist.
pub fn run(arguments: KeyspacesArgs, context: &Context, output: &mut Output) -> Result<()> {
    match arguments.command {
        None => {
            let directory =
                context.select_keyspace(context.open_directory_for_read(context.directory()?)?)?;
            directory.store.sweep_expired()?;
            directory.keyspaces().iter().try_for_each(|keyspace| show(keyspace, output))
        }
        Some(KeyspacesCommand::Create { name, ordered }) => {
            let kind = if ordered { Keyspace::ordered() } else { Keyspace::hashed() };
            change(context, Create::IfMissing, |directory| {
                Ok(directory.store.keyspace(&name, kind).map(drop)?)
            })
        }
        Some(KeyspacesCommand::Drop { name }) => change(context, Create::Never, |directory| {
            if directory.large_collections.is_elements_keyspace(&name) {
                let text =
                    format!("keyspace {name:?} cannot be dropped: it contains large collections");
                return Err(Failure::new(Exit::Usage, text));
            }
            if directory.store.drop_keyspace(&name)? {
                Ok(())
            } else {
                Err(missing_keyspace_error(&name))
            }
        }),
    }
}

fn change(
    context: &Context,
    create: Create,
    work: impl FnOnce(&Directory) -> Result<()>,
) -> Result<()> {
    context.directory()?;
    let Store::Directory(directory) = context.open_for_write(create)? else { return Ok(()) };
    work(&directory)?;
    Ok(directory.store.close()?)
}

/// Returns a keyspace's name, kind and key count as a JSON object.
pub fn keyspace_to_json(keyspace: &KeyspaceInfo) -> Value {
    json!({ "name": keyspace.name, "kind": keyspace.kind.to_string(), "keys": keyspace.len })
}

fn show(keyspace: &KeyspaceInfo, output: &mut Output) -> Result<()> {
    if output.style() == OutputStyle::Json {
        return output.write_json(&keyspace_to_json(keyspace));
    }
    let mut line = Vec::new();
    escape(keyspace.name.as_bytes(), &mut line);
    line.extend_from_slice(format!("\t{}\t{}\n", keyspace.kind, keyspace.len).as_bytes());
    output.write_bytes(&line)
}
