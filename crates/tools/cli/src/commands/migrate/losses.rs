//! Detects state on the source that replication does not copy, such as ACL users and settings.

use aryavarth_resp::{Command, Value, cmd};

use super::servers::{MigrationSource, MigrationTarget, get_setting};
use crate::exit::Exit;
use crate::failure::{Result, warn};
use crate::output::{OutputStyle, pluralize};
use crate::remote::{CommandAccess, ServerConnection};

/// Maximum number of example names listed in one message.
pub(super) const EXAMPLES: usize = 5;
/// Settings that applications depend on, and that are therefore compared between source and target.
const SETTINGS: [&str; 4] =
    ["maxmemory", "maxmemory-policy", "notify-keyspace-events", "search-default-dialect"];

/// Describes the source's ACL users that are missing on the target, or returns `None` if there are
/// none.
pub(super) fn describe_missing_users(
    source: &mut MigrationSource,
    target: &mut MigrationTarget,
    style: OutputStyle,
) -> Result<Option<String>> {
    let list = cmd("ACL").arg("USERS");
    let known = target.for_each_node(|link| names(link, &list))?;
    let mut missing = Vec::new();
    for master in &mut source.masters {
        let users = names(&mut master.link, &list)?;
        if users.is_none() || known.contains(&None) {
            let text = "ACL USERS is refused, so the users were not compared: they are not copied";
            warn(style, Exit::Refused, text);
            return Ok(None);
        }
        let is_missing = |user: &String| known.iter().flatten().any(|node| !node.contains(user));
        missing.extend(users.into_iter().flatten().filter(is_missing));
    }
    Ok(describe(missing, |count| pluralize(count, "ACL user")))
}

/// Warns if important settings differ, or if the source requires a password and the target does
/// not.
pub(super) fn warn_if_settings_differ(
    source: &mut MigrationSource,
    target: &mut MigrationTarget,
    style: OutputStyle,
) -> Result<()> {
    let old_server = &mut source.masters[0].link;
    for name in SETTINGS {
        let values = get_setting(old_server, name)?.zip(get_setting(&mut target.link, name)?);
        if let Some((old, new)) = values.filter(|(old, new)| old != new) {
            let text = format!(
                "{name} is not copied: \"{old}\" on the old server, \"{new}\" on the new one"
            );
            warn(style, Exit::Input, &text);
        }
    }
    if is_open(old_server)? == Some(false) && is_open(&mut target.link)? == Some(true) {
        let text = "the password is not copied: the new server admits clients without one";
        warn(style, Exit::Input, text);
    }
    Ok(())
}

/// Returns whether the server accepts unauthenticated clients, or `None` if it does not expose its
/// users.
fn is_open(link: &mut ServerConnection) -> Result<Option<bool>> {
    let users = names(link, &cmd("ACL").arg("LIST"))?.unwrap_or_default();
    let rules = users.iter().find_map(|line| line.strip_prefix("user default "));
    Ok(rules
        .map(|rules| ["on", "nopass"].iter().all(|flag| rules.split(' ').any(|it| it == *flag))))
}

/// Runs a command that returns a list of strings. Returns `None` if the server rejects it.
fn names(link: &mut ServerConnection, command: &Command) -> Result<Option<Vec<String>>> {
    let Value::Array(names) = link.try_query(command, CommandAccess::Reads)? else {
        return Ok(None);
    };
    let text = |name: Value| match name {
        Value::Bulk(name) => Some(String::from_utf8_lossy(&name).into_owned()),
        Value::Simple(name) => Some(name),
        _ => None,
    };
    Ok(Some(names.into_iter().filter_map(text).collect()))
}

/// Summarizes a list of names in the form `2 ACL users (ann, bob)`. Returns `None` if the list is
/// empty.
fn describe(mut names: Vec<String>, count: impl Fn(u64) -> String) -> Option<String> {
    names.sort();
    names.dedup();
    let examples = names.iter().take(EXAMPLES).map(|name| name.escape_debug().to_string());
    let examples = examples.collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| format!("{} ({examples})", count(names.len() as u64)))
}
