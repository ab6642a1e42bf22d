//! Handles keys that `restore`, `import` or `export` cannot read or store. By default the command
//! fails and names the key, but with `--skip-unreadable` it warns and continues.

use std::io;

use aryavarth_types::validity::InvalidKey;
use serde_json::Value;

use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::{OutputStyle, pluralize};

/// The hint attached to failures that `--skip-unreadable` would avoid.
pub const SKIP_UNREADABLE_HINT: &str =
    "--skip-unreadable names what cannot be read, and copies everything else";

/// Decides whether an unreadable key fails the command or is skipped, and counts the skipped keys.
pub struct UnreadableKeys {
    action: Action,
    skipped: u64,
}

#[derive(Clone, Copy)]
enum Action {
    Fail,
    Warn(OutputStyle),
    Ignore,
}

impl UnreadableKeys {
    /// Creates a handler that warns about unreadable keys if `may_skip` (`--skip-unreadable`) is
    /// set, and fails otherwise.
    pub fn new(may_skip: bool, style: OutputStyle) -> UnreadableKeys {
        let action = if may_skip { Action::Warn(style) } else { Action::Fail };
        UnreadableKeys { action, skipped: 0 }
    }

    /// Skips keys silently, for a first pass whose keys will be read and reported later.
    pub fn new_silent() -> UnreadableKeys {
        UnreadableKeys { action: Action::Ignore, skipped: 0 }
    }

    pub fn may_skip(&self) -> bool {
        !matches!(self.action, Action::Fail)
    }

    /// Returns the number of keys that were skipped.
    pub fn count(&self) -> u64 {
        self.skipped
    }

    /// Skips an unreadable key with the warning `message`, or fails with [`Exit::Input`] if
    /// skipping is not allowed.
    pub fn skip_or_fail(&mut self, message: &str) -> Result<()> {
        match self.action {
            Action::Fail => {
                return Err(Failure::new(Exit::Input, message)
                    .with_hint_if_exit_code(Exit::Input, SKIP_UNREADABLE_HINT));
            }
            Action::Warn(style) => warn(style, Exit::Input, &format!("skipped: {message}")),
            Action::Ignore => {}
        }
        self.skipped += 1;
        Ok(())
    }

    /// [Skips](UnreadableKeys::skip_or_fail) the key if `error` is an [`InvalidKey`]. Otherwise fails with
    /// the result of `convert`.
    pub fn skip_invalid(
        &mut self,
        error: io::Error,
        convert: impl FnOnce(io::Error) -> Failure,
    ) -> Result<()> {
        match error.downcast::<InvalidKey>() {
            Ok(key) => self.skip_or_fail(&key.to_string()),
            Err(other) => Err(convert(other)),
        }
    }

    /// Adds the number of skipped keys, if any, to both the JSON and the text result of a command.
    pub fn append_skipped_count(&self, json: &mut Value, text: &mut String) {
        if self.skipped > 0 {
            json["unreadable"] = self.skipped.into();
            text.push_str(&format!("; skipped {}", pluralize(self.skipped, "unreadable key")));
        }
    }
}
