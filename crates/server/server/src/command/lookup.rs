//! Looks up the command for a request, and builds the errors for unknown commands.

use aryavarth_acl::spec::{CommandProperties, absent};
use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::error::{CommandError, truncate_for_error};
use aryavarth_resp::Args;

use super::{cluster, registry};
use crate::command::RegisteredCommand;

/// Resolves a request to its command or subcommand, and checks the number of arguments.
#[inline]
pub(crate) fn resolve(
    name: &[u8],
    args: Args<'_>,
    sender: RequestOrigin,
) -> Result<&'static RegisteredCommand, CommandError> {
    // Files and replication sources may refer to a renamed command by either its original or its
    // new name.
    let original = || registry::find_by_original_name(name).filter(|_| sender.is_trusted());
    let Some(spec) = registry::find(name).or_else(original) else {
        return Err(unknown(name, args));
    };
    let spec = match args.get(1) {
        Some(sub) if spec.has_subcommands() => match registry::find_subcommand(spec, sub) {
            Some(found) => found,
            None => return Err(unknown_subcommand(spec, sub)),
        },
        _ => spec,
    };
    if spec.accepts_arg_count(args.len()) {
        Ok(spec)
    } else {
        Err(CommandError::WrongArguments(spec.full_name))
    }
}

/// Builds the error for an unknown subcommand. It matches Redis's message unless the subcommand
/// exists in Redis, in which case it explains why it is unsupported.
#[cold]
fn unknown_subcommand(spec: &RegisteredCommand, name: &[u8]) -> CommandError {
    let container = spec.name.to_uppercase();
    let shown = truncate_for_error(name);
    let reason = if spec.has_property(CommandProperties::MANAGES_CLUSTER) {
        cluster::unsupported_reason(name)
    } else {
        None
    };
    CommandError::new(match reason {
        Some(reason) => format!("ERR {container} {} is not here: {reason}", shown.to_uppercase()),
        None => format!("ERR unknown subcommand '{shown}'. Try {container} HELP."),
    })
}

/// Builds the error for an unknown command. If the command belongs to a feature that is known to be
/// unsupported, the message names that feature. Otherwise it is the same as in Redis.
#[cold]
fn unknown(name: &[u8], args: Args<'_>) -> CommandError {
    if let Some(kind) = absent::missing_feature_for_command(name) {
        return CommandError::new(format!(
            "ERR unknown command '{}': this server does not support {kind}",
            String::from_utf8_lossy(name)
        ));
    }
    let mut text =
        format!("ERR unknown command '{}', with args beginning with: ", truncate_for_error(name));
    for arg in args.iter().skip(1) {
        if text.len() >= 128 {
            break;
        }
        text.push_str(&format!("'{}' ", truncate_for_error(arg)));
    }
    CommandError::new(text)
}
