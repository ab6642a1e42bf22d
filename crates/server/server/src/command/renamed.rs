//! Implements `rename-command`, which renames or disables commands. As in Redis, ACL rules keep
//! using the original names.

use std::sync::OnceLock;

use super::registry::find;
use crate::command::RegisteredCommand;

/// The process-wide name overrides. A new name maps to its command, and a removed name maps to
/// `None`.
static RENAMED: OnceLock<Vec<(String, Option<&'static RegisteredCommand>)>> = OnceLock::new();

/// Renames commands according to `(old, new)` pairs, where an empty new name disables the command.
/// Commands that this server does not implement are ignored.
///
/// # Errors
/// Fails if a new name is already in use.
pub fn rename(pairs: &[(String, String)]) -> Result<(), String> {
    if pairs.is_empty() {
        return Ok(());
    }
    let mut renamed: Vec<(String, Option<&'static RegisteredCommand>)> = Vec::new();
    let now = |renamed: &[(String, Option<&'static RegisteredCommand>)], name: &str| {
        let known = renamed.iter().rfind(|(known, _)| known.eq_ignore_ascii_case(name));
        known.map_or_else(|| find(name.as_bytes()), |(_, command)| *command)
    };
    for (old, new) in pairs {
        let Some(command) = now(&renamed, old) else { continue };
        renamed.push((old.clone(), None));
        if new.is_empty() {
            continue;
        }
        if now(&renamed, new).is_some() {
            return Err(format!("rename-command {old} {new}: there is a command of this name"));
        }
        renamed.push((new.clone(), Some(command)));
    }
    // This cannot fail, because commands are only renamed once, at startup.
    let _ = RENAMED.set(renamed);
    Ok(())
}

/// Looks up `name` among the renamed commands. Returns `Some(None)` if the name was removed, and
/// `None` if renaming does not affect it.
#[inline]
pub(super) fn lookup_override(name: &[u8]) -> Option<Option<&'static RegisteredCommand>> {
    let renamed = RENAMED.get()?;
    let known = renamed.iter().rfind(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name));
    known.map(|(_, command)| *command)
}
