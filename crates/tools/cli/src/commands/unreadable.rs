//! What `restore`, `import` and `export` do with a key that cannot be read or stored: they fail
//! and name it, unless `--skip-unreadable` lets them continue with the other keys.

use std::io;

use aryavarth_types::validity::InvalidKey;
use serde_json::Value;

use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::{Style, counted};

/// The hint for a failure that `--skip-unreadable` avoids.
pub const ADVICE: &str = "--skip-unreadable names what cannot be read, and copies everything else";

/// Decides on the unreadable keys of one command, and counts those that were skipped.
pub struct UnreadableKeys {
    action: Action,
    skipped: u64,
}

#[derive(Clone, Copy)]
enum Action {
    Fail,
    Warn(Style),
    Ignore,
}

impl UnreadableKeys {
    /// `may_skip` says whether the user has given `--skip-unreadable`.
    pub fn new(may_skip: bool, style: Style) -> UnreadableKeys {
        let action = if may_skip { Action::Warn(style) } else { Action::Fail };
        UnreadableKeys { action, skipped: 0 }
    }

    /// Skips keys silently, for a first pass whose keys will be read and reported later.
    pub fn ignored() -> UnreadableKeys {
        UnreadableKeys { action: Action::Ignore, skipped: 0 }
    }

    pub fn may_skip(&self) -> bool {
        !matches!(self.action, Action::Fail)
    }

    /// Returns the number of keys that were skipped.
    pub fn count(&self) -> u64 {
        self.skipped
    }

    /// Reports a key with a message that names it. Fails with [`Exit::Input`] unless it may be skipped.
    pub fn skip(&mut self, message: &str) -> Result<()> {
        match self.action {
            Action::Fail => {
                return Err(Failure::new(Exit::Input, message).hinted(Exit::Input, ADVICE));
            }
            Action::Warn(style) => warn(style, Exit::Input, &format!("skipped: {message}")),
            Action::Ignore => {}
        }
        self.skipped += 1;
        Ok(())
    }

    /// [Skips](UnreadableKeys::skip) the key if `error` is an [`InvalidKey`]. Otherwise fails with
    /// the result of `convert`.
    pub fn skip_invalid(
        &mut self,
        error: io::Error,
        convert: impl FnOnce(io::Error) -> Failure,
    ) -> Result<()> {
        match error.downcast::<InvalidKey>() {
            Ok(key) => self.skip(&key.to_string()),
            Err(other) => Err(convert(other)),
        }
    }

    /// Adds the number of skipped keys, if there are any, to both forms of a command's result.
    pub fn add_to_result(&self, json: &mut Value, text: &mut String) {
        if self.skipped > 0 {
            json["unreadable"] = self.skipped.into();
            text.push_str(&format!("; skipped {}", counted(self.skipped, "unreadable key")));
        }
    }
}
