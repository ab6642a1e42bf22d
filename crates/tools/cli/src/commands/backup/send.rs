//! Atomically replaces all data on a running server or cluster, using `REPLACEDATA`.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth_resp::{Value, cmd};

use crate::commands::unreadable::{SKIP_UNREADABLE_HINT, UnreadableKeys};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::json_encoding::format_key_for_message;
use crate::progress::{Progress, Unit};
use crate::remote::{
    CommandAccess, Endpoint, ServerConnection, databases, failure_from_reply,
    list_search_index_names, retry_across_failovers, unexpected_reply_error,
};

/// Maximum payload of one request, in bytes. Every server accepts this size, because its limits
/// cannot be set below 1 MiB.
const BATCH: usize = 1000 << 10;
/// Minimum reply timeout. It is long because the final request waits until every shard has the new
/// data.
const TIMEOUT: Duration = Duration::from_secs(3600);

const INTERRUPTED_HINT: &str = "the server keeps its old data: run this command again";

/// What a restore does if the destination server already contains data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ExistingDataPolicy {
    Refuse,
    Replace,
}

impl ExistingDataPolicy {
    /// Fails with [`Exit::NotEmpty`] if the server has keys, functions or indexes that must not be
    /// replaced.
    pub fn check_existing_data(self, endpoint: &Endpoint) -> Result<()> {
        let mut link = endpoint.connect()?;
        if self == ExistingDataPolicy::Replace {
            return Ok(());
        }
        let libraries = link.query(&cmd("FUNCTION").arg("LIST"), CommandAccess::Reads)?;
        let found = match () {
            () if !databases(&mut link)?.is_empty() => "keys",
            () if libraries != Value::Array(Vec::new()) => "functions",
            () if !list_search_index_names(&mut link)?.is_empty() => "search indexes",
            () => return Ok(()),
        };
        let text = format!("{} has {found}; nothing was restored", endpoint.address);
        let advice = "--replace replaces all its keys, functions and indexes; to add some keys, restore to a --dir, then `export` and `import`";
        Err(Failure::new(Exit::NotEmpty, text).with_hint_if_exit_code(Exit::NotEmpty, advice))
    }
}

/// An in-progress replacement of all data on a server. If it is dropped before
/// [`commit`](DatasetReplacement::commit), the server keeps its old data.
pub struct DatasetReplacement {
    link: ServerConnection,
    batch: Vec<u8>,
    /// The database most recently selected in the pending batch, or `None` if the batch is empty.
    database: Option<u16>,
    progress: Progress,
    sent: u64,
    /// Whether the restore continues after the server rejects a key.
    may_skip: bool,
    /// The first error for each rejected key, indexed by database and key name.
    refused: BTreeMap<(u16, Vec<u8>), String>,
}

impl DatasetReplacement {
    pub fn begin(
        endpoint: &Endpoint,
        old: ExistingDataPolicy,
        unreadable: &UnreadableKeys,
    ) -> Result<DatasetReplacement> {
        let mut link = endpoint.connect()?;
        // Beginning needs a leader for every shard and for the topology. A failed attempt changes
        // no data, so it can be repeated after an election.
        let timeout = Some(endpoint.timeout.max(TIMEOUT));
        retry_across_failovers(&mut link, |link, _| {
            link.set_timeout(timeout);
            match link.try_query(&cmd("REPLACEDATA").arg("BEGIN"), CommandAccess::Reads)? {
                Value::Error(error) => Err(failure_from_reply(&error, link.endpoint())),
                _ => Ok(()),
            }
        })?;
        // Check for existing data now that client writes are blocked, so that the check cannot race
        // with them.
        old.check_existing_data(endpoint)?;
        let progress = Progress::new("restoring", Unit::Bytes);
        Ok(DatasetReplacement {
            link,
            batch: Vec::new(),
            database: None,
            progress,
            sent: 0,
            may_skip: unreadable.may_skip(),
            refused: BTreeMap::new(),
        })
    }

    /// Queues a RESP-encoded command for `database`, first sending the pending batch if it is full.
    pub fn add(&mut self, database: u16, command: &[u8]) -> Result<()> {
        if self.batch.len() + command.len() > BATCH {
            self.flush()?;
        }
        if self.database.replace(database) != Some(database) {
            cmd("SELECT").number_arg(database.into()).encode_into(&mut self.batch);
        }
        self.batch.extend_from_slice(command);
        Ok(())
    }

    /// Makes the server switch to the new data, and returns the number of bytes sent. Fails with
    /// [`Exit::OutcomeUnknown`] if it is unknown whether the switch happened.
    pub fn commit(mut self, unreadable: &mut UnreadableKeys) -> Result<u64> {
        self.flush()?;
        // Delete each rejected key, because other commands for the same key may have created part
        // of its value.
        for ((database, key), message) in std::mem::take(&mut self.refused) {
            unreadable.skip_or_fail(&message)?;
            self.add(database, &cmd("DEL").arg(key).to_resp_bytes())?;
        }
        self.flush()?;
        let committed = self.link.query(&cmd("REPLACEDATA").arg("COMMIT"), CommandAccess::Writes);
        let advice = "the server has all old data or all new data: run this again with --replace";
        committed
            .map(|_| self.sent)
            .map_err(|it| it.with_hint_if_exit_code(Exit::OutcomeUnknown, advice))
    }

    fn flush(&mut self) -> Result<()> {
        if self.database.take().is_some() {
            let mut parts = self.batch.chunks(BATCH).peekable();
            let mut reply = Value::Null;
            while let Some(part) = parts.next() {
                let step = if parts.peek().is_some() { "PART" } else { "TRY" };
                reply = self
                    .link
                    .query(&cmd("REPLACEDATA").arg(step).arg(part), CommandAccess::Reads)
                    .map_err(|it| it.with_hint_if_exit_code(Exit::Unreachable, INTERRUPTED_HINT))?;
            }
            self.record_rejected_keys(reply)?;
            self.sent += self.batch.len() as u64;
            self.progress.update(self.sent, None);
            self.batch.clear();
        }
        Ok(())
    }

    /// Records the rejected keys listed in a `REPLACEDATA TRY` reply. Fails at the first one unless
    /// skipping is allowed.
    fn record_rejected_keys(&mut self, reply: Value) -> Result<()> {
        let malformed =
            |value: &Value| unexpected_reply_error("REPLACEDATA", value, self.link.name());
        let Value::Array(all) = &reply else { return Err(malformed(&reply)) };
        for refusal in all {
            let Value::Array(parts) = refusal else { return Err(malformed(refusal)) };
            let [Value::Integer(database), Value::Bulk(key), Value::Bulk(error)] = &parts[..]
            else {
                return Err(malformed(refusal));
            };
            let database = u16::try_from(*database).map_err(|_| malformed(refusal))?;
            let error = String::from_utf8_lossy(error);
            let message = format!(
                "{} of database {database} cannot be restored: {error}",
                format_key_for_message(key)
            );
            if !self.may_skip {
                return Err(Failure::new(Exit::Input, message)
                    .with_hint_if_exit_code(Exit::Input, SKIP_UNREADABLE_HINT));
            }
            self.refused.entry((database, key.clone())).or_insert(message);
        }
        Ok(())
    }
}
