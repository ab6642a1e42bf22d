//! Redacts passwords, ACL rules and `rename-command` aliases from requests before they are logged.

use aryavarth_acl::spec::{CommandProperties, CommandSpec, SpecialCommand};
use aryavarth_resp::Args;
use aryavarth_settings::is_secret;

const REDACTED: &[u8] = b"(redacted)";

/// Returns the replacement for the argument at index `number`, or `None` if it is safe to show.
pub fn redacted_argument(
    command: &CommandSpec,
    args: Args<'_>,
    number: usize,
) -> Option<&'static [u8]> {
    if number > 0 {
        return is_hidden(command, args, number).then_some(REDACTED);
    }
    let name = command.full_name.split_once('|').map_or(command.name, |(container, _)| container);
    (!args[0].eq_ignore_ascii_case(name.as_bytes())).then_some(name.as_bytes())
}

fn is_hidden(command: &CommandSpec, args: Args<'_>, number: usize) -> bool {
    match command.special {
        SpecialCommand::Auth => true,
        SpecialCommand::Hello => is_login_of_hello(args, number),
        // In `CONFIG SET name value name value`, the values are at the odd indexes.
        SpecialCommand::ConfigSet => number >= 3 && number % 2 == 1 && is_secret(&args[number - 1]),
        _ => {
            number >= 2
                && command.has_property(CommandProperties::MANAGES_USERS)
                && !command.has_property(CommandProperties::HAS_NO_SECRETS)
        }
    }
}

/// Returns whether the argument at index `number` is the user name or password of `HELLO … AUTH`.
/// The options are parsed from the start because a user could be named `auth`.
fn is_login_of_hello(args: Args<'_>, number: usize) -> bool {
    let mut at = 2;
    while at < args.len() {
        if args.matches_keyword(at, "AUTH") {
            if (at + 1..=at + 2).contains(&number) {
                return true;
            }
            at += 3;
        } else {
            at += if args.matches_keyword(at, "SETNAME") { 2 } else { 1 };
        }
    }
    false
}
