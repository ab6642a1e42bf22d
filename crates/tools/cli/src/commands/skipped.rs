//! Counts the keys that an import from Redis has skipped, by reason.

use std::collections::BTreeMap;

use aryavarth_types::catalog::CatalogEntry;
use serde::Serialize;

use super::batch_writer::{BatchWriter, OversizedRecord};
use super::definitions::{DefinitionImporter, display_name};
use super::unreadable::SKIP_UNREADABLE_HINT;
use crate::arguments::ImportArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::formats::Operation;
use crate::json_encoding::format_key_for_message;
use crate::output::{OutputStyle, pluralize};

/// Counts of the keys and other data that an import skipped, by reason.
#[derive(Debug, Default, Serialize)]
pub struct SkipReport {
    /// Number of skipped keys for each unknown type, such as module types.
    pub types: BTreeMap<String, u64>,
    pub keys_too_long: u64,
    pub values_too_long: u64,
    /// Number of keys that the target server rejected because of their name or value.
    pub refused: u64,
    /// Number of keys that were deleted on the source before their values could be read.
    pub vanished: u64,
    /// Number of keys in an RDB file that had already expired.
    pub expired: u64,
    /// Number of function libraries that were skipped.
    pub libraries: u64,
    /// Whether the source refused to list its function libraries.
    pub libraries_unknown: bool,
    /// Descriptions of skipped data other than keys and libraries, such as search indexes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_data: Vec<String>,
    /// One warning for each key whose name or value was too long.
    #[serde(skip)]
    too_long: Vec<String>,
}

impl SkipReport {
    /// Queues a write, or counts it as skipped if its key or value is too long to store.
    pub fn store_or_skip(
        &mut self,
        operation: Operation,
        filler: &mut BatchWriter<'_>,
    ) -> Result<()> {
        match OversizedRecord::from_operation(&operation) {
            Some(unfit @ OversizedRecord::Key(_)) => {
                self.keys_too_long += 1;
                self.too_long.push(format!(
                    "{}: {}",
                    format_key_for_message(operation.key()),
                    unfit.error_message()
                ));
            }
            Some(OversizedRecord::Value(_)) => self.record_oversized_value(operation.key()),
            None => filler.add(operation)?,
        }
        if filler.is_full() { filler.submit() } else { Ok(()) }
    }

    /// Counts a key as skipped because its value is too long.
    pub fn record_oversized_value(&mut self, key: &[u8]) {
        self.values_too_long += 1;
        self.too_long.push(format!("{}: the value is too long", format_key_for_message(key)));
    }

    /// Adds a function library or index definition to the target, or counts it as skipped if the
    /// target rejects it.
    pub fn store_catalog_entry(
        &mut self,
        entry: &CatalogEntry,
        definitions: &mut DefinitionImporter,
        batch_writer: &mut BatchWriter<'_>,
    ) -> Result<()> {
        match definitions.add(entry, batch_writer) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(Failure::Reported { exit: Exit::Refused | Exit::Usage, message, .. }) => {
                definitions.warn_skipped(entry, &message)
            }
            Err(failure) => return Err(failure),
        }
        match entry {
            CatalogEntry::Library(_) => self.libraries += 1,
            CatalogEntry::Index(_) | CatalogEntry::Dictionary(_) => {
                self.other_data.push(display_name(entry))
            }
        }
        Ok(())
    }

    /// Waits for all pending writes, closes the target, and warns about each key that could not be
    /// stored.
    ///
    /// Returns the number of stored keys and the first error. An error from reading the source,
    /// passed as `read`, takes precedence.
    pub fn finish(
        &mut self,
        mut filler: BatchWriter<'_>,
        read: Result<()>,
        style: OutputStyle,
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

    /// Returns the number of live source keys that the target could not store.
    fn unfit(&self) -> u64 {
        let types: u64 = self.types.values().sum();
        types + self.keys_too_long + self.values_too_long + self.refused
    }

    /// Summarizes what was skipped, as in `3 values of type vectorset, 1 key too long`. Returns
    /// `None` if nothing was.
    fn text(&self) -> Option<String> {
        let types = self
            .types
            .iter()
            .map(|(name, number)| format!("{} of type {name}", pluralize(*number, "value")));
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
            .map(|(number, thing, reason)| format!("{}{reason}", pluralize(number, thing)));
        let parts: Vec<String> = types.chain(others).chain(self.other_data.clone()).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    /// Returns the text to append to the import summary, such as `; skipped 1 key too long`, or an
    /// empty string if nothing was skipped.
    pub fn summary_suffix(&self) -> String {
        self.text().map_or_else(String::new, |text| format!("; skipped {text}"))
    }

    /// Fails with [`Exit::Input`] if a key exceeded a limit or was rejected, unless
    /// `--skip-unreadable` was given. Other losses, such as keys of unknown types, are errors with
    /// `--strict` and warnings otherwise.
    pub fn warn_or_fail(&self, arguments: &ImportArgs, style: OutputStyle) -> Result<()> {
        // If the source refused to list its function libraries, a warning has already been printed.
        // Report that case here only with `--strict`, which makes it an error.
        let are_skipped = self.libraries > 0 || self.libraries_unknown && arguments.strict;
        let message = match self.unfit() {
            0 if are_skipped => "libraries of functions were not copied".to_owned(),
            0 if !self.other_data.is_empty() => {
                format!("not copied: {}", self.other_data.join(", "))
            }
            0 => return Ok(()),
            1 => "1 key cannot be stored here and was skipped".to_owned(),
            unfit => format!("{} cannot be stored here and were skipped", pluralize(unfit, "key")),
        };
        if arguments.strict {
            return Err(Failure::new(Exit::Input, message));
        }
        if (self.refused > 0 || !self.too_long.is_empty()) && !arguments.skip_unreadable {
            return Err(Failure::new(Exit::Input, message)
                .with_hint_if_exit_code(Exit::Input, SKIP_UNREADABLE_HINT));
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
        assert_eq!(SkipReport::default().text(), None);
        let types = [("TSDB-TYPE".to_owned(), 12), ("vectorset".to_owned(), 1)];
        let skipped = SkipReport {
            types: types.into_iter().collect(),
            keys_too_long: 1,
            vanished: 2,
            expired: 1,
            ..SkipReport::default()
        };
        let text = "12 values of type TSDB-TYPE, 1 value of type vectorset, 1 key too long, \
                    2 keys that vanished meanwhile, 1 expired key";
        assert_eq!(skipped.text().as_deref(), Some(text));
        assert_eq!(skipped.unfit(), 14);
    }
}
