//! Commands that `rename-command` renames or removes. As in Redis, permissions keep the original names.

use std::sync::OnceLock;

use super::registry::find;
use crate::command::Registered;

/// The new names, and the old ones without a command. They hold for the whole process.
static RENAMED: OnceLock<Vec<(String, Option<&'static Registered>)>> = OnceLock::new();

/// Renames commands. An empty name removes a command. Commands that only Redis has are ignored.
///
/// # Errors
/// If a new name is taken.
pub fn rename(pairs: &[(String, String)]) -> Result<(), String> {
    if pairs.is_empty() {
        return Ok(());
    }
    let mut renamed: Vec<(String, Option<&'static Registered>)> = Vec::new();
    let now = |renamed: &[(String, Option<&'static Registered>)], name: &str| {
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
    // The program calls this once.
    let _ = RENAMED.set(renamed);
    Ok(())
}

/// What a name means after the changes. `None` if they do not concern it.
#[inline]
pub(super) fn meaning(name: &[u8]) -> Option<Option<&'static Registered>> {
    let renamed = RENAMED.get()?;
    let known = renamed.iter().rfind(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name));
    known.map(|(_, command)| *command)
}
