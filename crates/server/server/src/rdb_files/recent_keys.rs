//! Maps the commands rejected during an RDB load back to their keys.
//!
//! A rejection arrives up to two batches after its command and carries only an offset, so this
//! module adds the key's name. It also records when one piece of a value that is loaded in several
//! pieces is rejected, because a load that skips errors must not leave a partial value behind.

use std::collections::BTreeSet;

use aryavarth_resp::{Command, cmd};
use aryavarth_types::rdb::{RdbItem, RdbValue};
use aryavarth_types::validity::format_key_for_message;

use super::RejectedCommand;

/// The number of a database, and the name of a key.
type Key = (u64, Vec<u8>);

#[derive(Default)]
pub(crate) struct RecentKeys {
    database: u64,
    /// The keys of the batch that is being filled, with their offsets.
    unsent: Vec<(u64, Key)>,
    /// The keys of the batch whose replies have not been read.
    in_flight: Vec<(u64, Key)>,
    in_pieces: BTreeSet<Key>,
    failed: BTreeSet<Key>,
}

impl RecentKeys {
    /// Records an RDB item. `offset` is the offset with which the item's commands are added to the
    /// batch, and must not be shared with any other key or item.
    pub fn record_item(&mut self, offset: u64, item: &RdbItem) {
        match item {
            RdbItem::Database(number) => self.database = *number,
            RdbItem::Entry(entry) => self.unsent.push((offset, (self.database, entry.key.clone()))),
            RdbItem::More(piece) => {
                let key = (self.database, piece.key.clone());
                if !matches!(
                    piece.value,
                    RdbValue::Object(_) | RdbValue::Substring { .. } | RdbValue::Commands(_)
                ) {
                    self.failed.insert(key.clone());
                }
                self.in_pieces.insert(key.clone());
                self.unsent.push((offset, key));
            }
            RdbItem::Library(_)
            | RdbItem::Index(_)
            | RdbItem::Dictionary(_)
            | RdbItem::Unsupported(_) => {}
        }
    }

    /// Adds the key name to each permanent error, keeping only the first such error per key. Call
    /// this with the result of every [`CommandApplier::flush`](super::CommandApplier::flush).
    /// `in_flight` must be the value that was passed to `flush`, and must be 0 or 1.
    pub fn annotate_rejections(
        &mut self,
        mut refusals: Vec<RejectedCommand>,
        in_flight: usize,
    ) -> Vec<RejectedCommand> {
        refusals.retain_mut(|refused| {
            let mut recent = self.in_flight.iter().chain(&self.unsent);
            match recent.find(|(offset, _)| *offset == refused.offset) {
                Some((_, key)) if refused.is_permanent() => {
                    refused.error =
                        format!("{} ({})", refused.error, format_key_for_message(&key.1));
                    self.failed.insert(key.clone())
                }
                _ => true,
            }
        });
        let sent = std::mem::take(&mut self.unsent);
        self.in_flight = if in_flight == 0 { Vec::new() } else { sent };
        refusals
    }

    /// Returns the commands that delete partly loaded values. All rejections must have been
    /// processed first.
    pub fn into_delete_commands(self) -> Vec<Command> {
        let incomplete = self.failed.intersection(&self.in_pieces);
        incomplete
            .flat_map(|(database, key)| [cmd("SELECT").number_arg(*database), cmd("DEL").arg(key)])
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_types::rdb::{Object, RdbEntry};

    use super::*;

    #[test]
    fn a_key_is_named_once_and_removed_if_it_has_lost_a_piece() {
        let entry = |key: &str| {
            let value = RdbValue::Object(Object::String(Vec::new()));
            Box::new(RdbEntry { key: key.into(), value, expires_at: None })
        };
        let refused = |offset| RejectedCommand::unsupported(offset, "ERR too long".to_owned());
        let mut keys = RecentKeys::default();
        keys.record_item(1, &RdbItem::Database(3));
        keys.record_item(2, &RdbItem::Entry(entry("whole")));
        keys.record_item(3, &RdbItem::Entry(entry("long")));
        assert!(keys.annotate_rejections(Vec::new(), 1).is_empty());
        keys.record_item(4, &RdbItem::More(entry("long")));
        keys.record_item(5, &RdbItem::More(entry("long")));
        let explained = keys.annotate_rejections([2, 4, 5].map(refused).into(), 0);
        let errors: Vec<_> = explained.into_iter().map(|it| it.error).collect();
        assert_eq!(errors, ["ERR too long (key \"whole\")", "ERR too long (key \"long\")"]);
        let removals: Vec<_> =
            keys.into_delete_commands().into_iter().map(|it| it.to_resp_bytes()).collect();
        assert_eq!(
            removals,
            [cmd("SELECT").number_arg(3).to_resp_bytes(), cmd("DEL").arg("long").to_resp_bytes()]
        );
    }
}
