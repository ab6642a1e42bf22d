//! Counts the keys that an import from Redis has skipped, by reason.

use std::collections::BTreeMap;

use aryavarth_types::catalog::Entry;
use serde::Serialize;

use super::definitions::{Definitions, title};
use super::fill::{Filler, Unfit};
use super::unreadable::ADVICE;
use crate::arguments::Import;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::formats::Operation;
use crate::output::{Style, counted};
use crate::spelling::named;

/// Numbers of keys that were not copied.
#[derive(Debug, Default, Serialize)]
pub struct Skipped {
    /// Keys of unknown types, such as those of modules, by type.
    pub types: BTreeMap<String, u64>,
    pub keys_too_long: u64,
    pub values_too_long: u64,
    /// Keys that the target server refused because of their name or value.
    pub refused: u64,
    /// Keys that were removed before their values were read.
    pub vanished: u64,
    /// Expired keys of an RDB file.
    pub expired: u64,
    /// Libraries of functions.
    pub libraries: u64,
    /// Whether the source did not show its libraries.
    pub libraries_unknown: bool,
    /// What an RDB file has besides keys and libraries, such as search indexes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_data: Vec<String>,
    /// A message for each key that is too long, or whose value is.
    #[serde(skip)]
    too_long: Vec<String>,
}

impl Skipped {
    /// Submits a write. Counts it as skipped if the store cannot contain it.
    pub fn store(&mut self, operation: Operation, filler: &mut Filler<'_>) -> Result<()> {
        match Unfit::of(&operation) {
            Some(unfit @ Unfit::Key(_)) => {
                self.keys_too_long += 1;
                self.too_long.push(format!("{}: {}", named(operation.key()), unfit.detail()));
            }
            Some(Unfit::Value(_)) => self.note_long_value(operation.key()),
            None => filler.add(operation)?,
        }
        if filler.is_full() { filler.submit() } else { Ok(()) }
    }

    /// Counts a key as skipped because its value is too long.
    pub fn note_long_value(&mut self, key: &[u8]) {
        self.values_too_long += 1;
        self.too_long.push(format!("{}: the value is too long", named(key)));
    }

    /// Adds an entry of the catalog to the target. Counts it as skipped if the target refuses it.
    pub fn store_entry(
        &mut self,
        entry: &Entry,
        definitions: &mut Definitions,
        filler: &mut Filler<'_>,
    ) -> Result<()> {
        match definitions.add(entry, filler) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(Failure::Reported { exit: Exit::Refused | Exit::Usage, message, .. }) => {
                definitions.warn(entry, &message)
            }
            Err(failure) => return Err(failure),
        }
        match entry {
            Entry::Library(_) => self.libraries += 1,
            Entry::Index(_) => self.other_data.push(title(entry)),
        }
        Ok(())
    }

    /// Waits until all submitted keys are stored, and names those that the target cannot hold. Returns the
    /// number of stored keys and the first failure, beginning with that of `read`.
    pub fn finish(
        &mut self,
        mut filler: Filler<'_>,
        read: Result<()>,
        style: Style,
    ) -> (u64, Result<()>) {
        let submitted = filler.submit();
        let committed = filler.await_commits();
        let copied = filler.stored + filler.beyond.unwrap_or(0);
        let reasons = std::mem::take(&mut filler.reasons);
        self.refused = reasons.len() as u64;
        let closed = filler.close();
        let refused = reasons.iter().filter_map(|reason| match reason {
            Failure::Reported { message, .. } => Some(message),
            Failure::Shown { .. } | Failure::ReaderGone => None,
        });
        for message in self.too_long.iter().chain(refused) {
            warn(style, Exit::Input, &format!("skipped {message}"));
        }
        (copied, read.and(submitted).and(committed).and(closed))
    }

    /// Number of existing keys that cannot be stored here.
    fn unfit(&self) -> u64 {
        let types: u64 = self.types.values().sum();
        types + self.keys_too_long + self.values_too_long + self.refused
    }

    /// The reasons as text: `3 values of type vectorset, 1 key too long`. `None` if all keys were
    /// copied.
    fn text(&self) -> Option<String> {
        let types = self
            .types
            .iter()
            .map(|(name, number)| format!("{} of type {name}", counted(*number, "value")));
        let others = [
            (self.keys_too_long, "key", " too long"),
            (self.values_too_long, "value", " too long"),
            (self.refused, "key", " refused by the server"),
            (self.vanished, "key", " that vanished meanwhile"),
            (self.expired, "expired key", ""),
            (self.libraries, "function library", ""),
        ];
        let others = others
            .into_iter()
            .filter(|(number, ..)| *number > 0)
            .map(|(number, thing, reason)| format!("{}{reason}", counted(number, thing)));
        let parts: Vec<String> = types.chain(others).chain(self.other_data.clone()).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    /// The end of the report: `; skipped 1 key too long`. Empty if all keys were copied.
    pub fn suffix(&self) -> String {
        self.text().map_or_else(String::new, |text| format!("; skipped {text}"))
    }

    /// Fails with [`Exit::Input`] if a key exceeded a limit or was refused, unless there is
    /// `--skip-unreadable`. Other losses, such as keys of unknown types, fail only with `--strict`,
    /// and are otherwise a warning.
    pub fn judge(&self, arguments: &Import, style: Style) -> Result<()> {
        // That the libraries are unknown was a warning before.
        let are_skipped = self.libraries > 0 || self.libraries_unknown && arguments.strict;
        let message = match self.unfit() {
            0 if are_skipped => "libraries of functions were not copied".to_owned(),
            0 if !self.other_data.is_empty() => {
                format!("not copied: {}", self.other_data.join(", "))
            }
            0 => return Ok(()),
            1 => "1 key cannot be stored here and was skipped".to_owned(),
            unfit => format!("{} cannot be stored here and were skipped", counted(unfit, "key")),
        };
        if arguments.strict {
            return Err(Failure::new(Exit::Input, message));
        }
        if (self.refused > 0 || !self.too_long.is_empty()) && !arguments.skip_unreadable {
            return Err(Failure::new(Exit::Input, message).hinted(Exit::Input, ADVICE));
        }
        warn(style, Exit::Input, &message);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_skipped_is_named() {
        assert_eq!(Skipped::default().text(), None);
        let types = [("TSDB-TYPE".to_owned(), 12), ("vectorset".to_owned(), 1)];
        let skipped = Skipped {
            types: types.into_iter().collect(),
            keys_too_long: 1,
            vanished: 2,
            expired: 1,
            ..Skipped::default()
        };
        let text = "12 values of type TSDB-TYPE, 1 value of type vectorset, 1 key too long, \
                    2 keys that vanished meanwhile, 1 expired key";
        assert_eq!(skipped.text().as_deref(), Some(text));
        assert_eq!(skipped.unfit(), 14);
    }
}
