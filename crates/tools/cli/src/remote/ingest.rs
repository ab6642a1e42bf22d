//! Bulk-loads data into a server by pipelining batches, each as one transaction.

use std::collections::VecDeque;

use aryavarth::ValueTag;
use aryavarth_client::ConnectionError;
use aryavarth_resp::{Command, Value, cmd};
use aryavarth_topology::sealed;
use aryavarth_types::catalog::{CatalogEntry, ConflictPolicy};
use aryavarth_types::{rdb, types};

use super::kind::ServerKind;
use super::link::{AbortedTransaction, CommandAccess, ServerConnection};
use super::replies::{describe_rejected_write, failure_from_reply, is_record_limit_error};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::formats::Operation;
use crate::json_encoding::format_key_for_message;
use crate::store::{AddEntryOutcome, Batch, BatchOutcome, RejectedRecord};

pub struct RemoteIngest {
    link: ServerConnection,
    payloads: PayloadFormat,
    /// In-flight batches, oldest first.
    sent: VecDeque<Sent>,
    /// Set after an error that makes it impossible to send further batches.
    broken: bool,
    /// Set after an error that makes it impossible to read further replies.
    silent: bool,
}

struct Sent {
    batch: Batch,
    /// The error that prevented the batch from being sent, if any.
    failure: Option<Failure>,
}

impl RemoteIngest {
    /// Starts a bulk load over `link`. Fails if the user is not permitted to run transactions.
    pub fn begin(mut link: ServerConnection) -> Result<RemoteIngest> {
        link.check_transaction_permission()?;
        let payloads = PayloadFormat::detect(&mut link);
        Ok(RemoteIngest { link, payloads, sent: VecDeque::new(), broken: false, silent: false })
    }

    /// Switches to another database. No batch may be in flight.
    pub fn select(&mut self, database: u64) -> Result<()> {
        self.link.select(database)
    }

    /// Adds a function library or index definition. No batch may be in flight.
    pub fn add_catalog_entry(
        &mut self,
        entry: &CatalogEntry,
        if_exists: ConflictPolicy,
    ) -> Result<AddEntryOutcome> {
        super::catalog::add(&mut self.link, entry, if_exists)
    }

    /// Sends a batch without waiting for earlier ones.
    pub fn submit(&mut self, batch: Batch) {
        let failure = if self.broken {
            Some(self.link.connection_lost_error(&ConnectionError::Closed, CommandAccess::Reads))
        } else {
            self.send(batch.operations()).err()
        };
        self.sent.push_back(Sent { batch, failure });
    }

    fn send(&mut self, operations: &[Operation]) -> Result<()> {
        let mut packed = Vec::new();
        // Send a single record without a transaction. One command is already atomic, and the size
        // limit is higher outside a transaction.
        let is_alone = operations.len() == 1;
        if !is_alone {
            cmd("MULTI").encode_into(&mut packed);
        }
        for operation in operations {
            build_write_command(operation, self.payloads).encode_into(&mut packed);
        }
        if !is_alone {
            cmd("EXEC").encode_into(&mut packed);
        }
        self.link.send(&packed).map_err(|broken| {
            // The outcome is known: the server never received `EXEC`, so it runs none of the
            // commands.
            self.broken = true;
            self.link.connection_lost_error(&broken, CommandAccess::Reads)
        })
    }

    /// Waits for the outcome of the oldest in-flight batch. Returns `None` if there is none.
    pub fn wait(&mut self) -> Option<BatchOutcome> {
        let Sent { batch, failure } = self.sent.pop_front()?;
        let result = match failure {
            Some(failure) => Err(failure),
            None => self.answer(batch.operations()),
        };
        Some(BatchOutcome { records: batch.len() as u64, bytes: batch.size_bytes(), result })
    }

    /// Reads the replies to a batch, and returns the records that the server rejected.
    fn answer(&mut self, operations: &[Operation]) -> Result<Vec<RejectedRecord>> {
        if self.silent {
            return Err(self
                .link
                .connection_lost_error(&ConnectionError::Closed, CommandAccess::Writes));
        }
        let replies = match operations {
            [_] => self.link.read_reply(CommandAccess::Writes).map(|reply| vec![reply]),
            _ => self.executed(operations),
        };
        if replies.as_ref().is_err_and(|failure| failure.has_exit_code(Exit::OutcomeUnknown)) {
            (self.broken, self.silent) = (true, true);
        }
        let answered = operations.iter().zip(replies?).enumerate();
        let refused = answered.filter_map(|(number, (operation, reply))| match reply {
            Value::Error(error) => {
                Some(describe_rejected_write(number, operation, &error, self.link.endpoint()))
            }
            _ => None,
        });
        Ok(refused.collect())
    }

    /// Reads the replies to a transaction: one for each operation.
    fn executed(&mut self, operations: &[Operation]) -> Result<Vec<Value>> {
        if let Err(refused) = self.link.read_successful_reply(CommandAccess::Writes) {
            // Give up on the connection, because the unread replies would be attributed to later
            // batches.
            (self.broken, self.silent) = (true, true);
            return Err(refused);
        }
        let AbortedTransaction { error, command } =
            match self.link.read_exec_replies(operations.len())? {
                Ok(replies) => return Ok(replies),
                Err(aborted) => aborted,
            };
        let failure = failure_from_reply(&error, self.link.endpoint());
        match command.and_then(|number| operations.get(number)) {
            Some(operation) => Err(failure.with_prefix(&format_key_for_message(operation.key()))),
            None if is_record_limit_error(&error) && !self.broken => self.repeat_singly(operations),
            None => Err(failure),
        }
    }

    /// Resends a rolled-back batch without a transaction, so that only the offending records fail.
    /// All later batches are then resent too, because they may contain newer values for the same
    /// keys.
    fn repeat_singly(&mut self, operations: &[Operation]) -> Result<Vec<Value>> {
        let replies = self.exchange_singly(operations).inspect_err(|_| {
            self.broken = true;
            self.silent = true;
        })?;
        std::mem::take(&mut self.sent).into_iter().for_each(|later| self.submit(later.batch));
        Ok(replies)
    }

    fn exchange_singly(&mut self, operations: &[Operation]) -> Result<Vec<Value>> {
        for later in &self.sent {
            let count = later.batch.len();
            // `MULTI` and `EXEC` have replies, too.
            let replies = if count == 1 { 1 } else { count + 2 };
            (0..replies).try_for_each(|_| self.link.read_reply(CommandAccess::Writes).map(drop))?;
        }
        let mut packed = Vec::new();
        for operation in operations {
            build_write_command(operation, self.payloads).encode_into(&mut packed);
        }
        self.link
            .send(&packed)
            .map_err(|broken| self.link.connection_lost_error(&broken, CommandAccess::Writes))?;
        operations.iter().map(|_| self.link.read_reply(CommandAccess::Writes)).collect()
    }
}

/// The `RESTORE` payload format to use for a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PayloadFormat {
    /// Aryavarth's native storage encoding.
    Stored,
    /// The Redis `DUMP` format.
    Dumped,
    /// Valkey's `DUMP` format, which encodes hash field expiry differently from Redis.
    DumpedByValkey,
}

impl PayloadFormat {
    pub(super) fn detect(link: &mut ServerConnection) -> PayloadFormat {
        // If the server cannot be identified, fall back to the Redis format, which every server
        // accepts.
        let Ok(info) = link.info("server") else { return PayloadFormat::Dumped };
        match ServerKind::from_info(&info) {
            ServerKind::Cluster | ServerKind::Standalone => PayloadFormat::Stored,
            ServerKind::Redis if info.get("valkey_version").is_some() => {
                PayloadFormat::DumpedByValkey
            }
            ServerKind::Redis => PayloadFormat::Dumped,
        }
    }

    /// Encodes a collection as a `RESTORE` payload in this format.
    fn seal(self, key: &[u8], value: &[u8], tag: ValueTag) -> Vec<u8> {
        let object = (self != PayloadFormat::Stored).then(|| types::unpack(tag, value)).flatten();
        match object {
            Some(object) if self == PayloadFormat::DumpedByValkey => {
                rdb::encode_for_valkey(&object)
            }
            Some(object) => rdb::encode(&object),
            None => sealed::encode_restore_payload(key, value, tag),
        }
    }
}

/// Builds the `SET`, `RESTORE` or `DEL` command that performs `operation`.
pub(super) fn build_write_command(operation: &Operation, payload_format: PayloadFormat) -> Command {
    match operation {
        Operation::Set { key, value, tag, expires_at } if *tag != ValueTag::PLAIN => {
            let payload = payload_format.seal(key, value, *tag);
            let at = expires_at.map_or(0, |at| at.0.clamp(1, i64::MAX as u64));
            cmd("RESTORE").arg(key).number_arg(at).arg(payload).arg("REPLACE").arg("ABSTTL")
        }
        Operation::Set { key, value, expires_at, .. } => {
            let set = cmd("SET").arg(key).arg(value);
            match expires_at {
                // Clamp the expiry, because Redis requires a positive signed 64-bit timestamp.
                Some(at) => set.arg("PXAT").number_arg(at.0.clamp(1, i64::MAX as u64)),
                None => set,
            }
        }
        Operation::Remove { key } => cmd("DEL").arg(key),
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::UnixMillis;

    use super::*;

    #[test]
    fn collections_are_restored() {
        let key = b"k".to_vec();
        let value = b"v".to_vec();
        let tag = ValueTag::new(4);
        let set = Operation::Set { key, value, tag, expires_at: None };
        let packed = build_write_command(&set, PayloadFormat::Stored).to_resp_bytes();
        assert!(packed.starts_with(b"*6\r\n$7\r\nRESTORE\r\n$1\r\nk\r\n$1\r\n0\r\n"));
        assert!(packed.ends_with(b"REPLACE\r\n$6\r\nABSTTL\r\n"));
    }

    #[test]
    fn expiry_is_kept_as_an_instant() {
        let set = |at| Operation::Set {
            key: b"k".to_vec(),
            value: b"\xff".to_vec(),
            tag: ValueTag::PLAIN,
            expires_at: Some(UnixMillis(at)),
        };
        let packed =
            build_write_command(&set(1_800_000_000_000), PayloadFormat::Dumped).to_resp_bytes();
        let expected =
            b"*5\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\n\xff\r\n$4\r\nPXAT\r\n$13\r\n1800000000000\r\n";
        assert_eq!(packed, expected);
        assert!(
            build_write_command(&set(0), PayloadFormat::Stored)
                .to_resp_bytes()
                .ends_with(b"$1\r\n1\r\n")
        );
    }
}
