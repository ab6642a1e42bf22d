//! Implements the CLI's store operations against a remote server.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_client::SearchIndex;
use aryavarth_resp::{Command, Value, cmd};
use aryavarth_topology::Slot;
use aryavarth_types::catalog::CatalogEntry;

use super::catalog;
use super::cluster::{SlotLeaders, for_each_leader, retry_across_failovers};
use super::databases::databases;
use super::link::{CommandAccess, ServerConnection};
use super::records::{FetchedKey, visit_records};
use super::replies::{expect_bytes, expect_integer, unexpected_reply_error};
use super::scan::{ExpiryCommand, KeyExpiry, KeyFilter, KeyScanner, SeenKeys, now, read_expiry};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::json_encoding::format_key_for_message;
use crate::output::pluralize;
use crate::store::{
    IterationControl, Query, Record, RecordDetail, SetCondition, SetParams, SetResult,
};

pub struct RemoteStore {
    link: ServerConnection,
    /// The database specified in the server address, if any.
    chosen: Option<u64>,
    /// The expiry command that the server supports, detected on first use.
    times: Option<ExpiryCommand>,
}

impl RemoteStore {
    pub fn new(link: ServerConnection) -> RemoteStore {
        RemoteStore { chosen: link.endpoint().address.database, link, times: None }
    }

    /// Returns the database that the user selected or, by default, database 0 and all non-empty
    /// databases.
    pub fn databases(&mut self) -> Result<BTreeSet<u64>> {
        match self.chosen {
            Some(chosen) => Ok(BTreeSet::from([chosen])),
            None => databases(&mut self.link).map(|found| &found | &BTreeSet::from([0])),
        }
    }

    pub fn has_explicit_database(&self) -> bool {
        self.chosen.is_some()
    }

    /// Opens a fresh connection, discarding any unread replies.
    pub fn reconnect(&mut self) -> Result<()> {
        self.link = self.link.open_second_connection()?;
        Ok(())
    }

    /// Switches to another database.
    pub fn select(&mut self, database: u64) -> Result<()> {
        self.link.select(database)
    }

    /// Returns the server's function libraries, or none if the user selected a single database.
    pub fn libraries(&mut self) -> Result<Vec<CatalogEntry>> {
        match self.chosen {
            None => {
                retry_across_failovers(&mut self.link, |link, _| catalog::fetch_libraries(link))
            }
            Some(_) => Ok(Vec::new()),
        }
    }

    pub fn indexes(&mut self) -> Result<Vec<CatalogEntry>> {
        retry_across_failovers(&mut self.link, |link, _| catalog::fetch_indexes(link))
    }

    fn times(&mut self) -> Result<ExpiryCommand> {
        match self.times {
            Some(times) => Ok(times),
            None => Ok(*self.times.insert(ExpiryCommand::detect(&mut self.link)?)),
        }
    }

    pub fn get_record(&mut self, key: &[u8], detail: RecordDetail) -> Result<Option<Record>> {
        if !detail.has_expiry() {
            let reply = self.link.query(&cmd("GET").arg(key), CommandAccess::Reads)?;
            let value = expect_bytes("GET", reply, self.link.name())?;
            return Ok(value.map(|value| Record::string(key.to_vec(), value, None)));
        }
        // In a cluster, this request follows any redirection and so moves the connection to the
        // node that owns the key.
        self.link.query(&cmd("TYPE").arg(key), CommandAccess::Reads)?;
        let times = self.times()?;
        let mut found = None;
        let mut unreadable = None;
        visit_records(&mut self.link, vec![key.to_vec()], Some(times), &mut |item| {
            match item {
                FetchedKey::Record(record) => found = Some(record),
                FetchedKey::Unreadable { kind, .. } => unreadable = Some(kind),
                FetchedKey::Vanished(_) => {}
            }
            Ok(IterationControl::Continue)
        })?;
        match unreadable {
            Some(name) => {
                let text = format!(
                    "{} has a value of type {name}, which cannot be read",
                    format_key_for_message(key)
                );
                Err(Failure::new(Exit::Input, text))
            }
            None => Ok(found),
        }
    }

    pub fn set(&mut self, key: &[u8], value: &[u8], params: SetParams) -> Result<SetResult> {
        let set = cmd("SET").arg(key).arg(value);
        let set = match params.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)) {
            // The value has already expired. Redis refuses a time to live of 0, but accepts a time
            // in the past.
            Some(0) => set.arg("PXAT").number_arg(1),
            Some(milliseconds) => set.arg("PX").number_arg(milliseconds),
            None => set,
        };
        let set = match params.condition {
            SetCondition::Always => set,
            SetCondition::IfAbsent => set.arg("NX"),
            SetCondition::IfPresent => set.arg("XX"),
        };
        match self.link.query(&set, CommandAccess::Writes)? {
            Value::Null => Ok(SetResult::Declined),
            reply if reply.is_ok() => Ok(SetResult::Written),
            other => Err(unexpected_reply_error("SET", &other, self.link.name())),
        }
    }

    /// Removes keys and returns which of them existed. Keys of the same slot are removed
    /// atomically.
    pub fn remove(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>> {
        if let [key] = keys {
            let reply = self.link.query(&cmd("DEL").arg(key), CommandAccess::Writes)?;
            return Ok(vec![expect_integer("DEL", &reply, self.link.name())? > 0]);
        }
        if keys.is_empty() || SlotLeaders::wait_for_all_leaders(&mut self.link)?.is_none() {
            return self.remove_together(keys);
        }
        let mut slots: BTreeMap<u16, Vec<usize>> = BTreeMap::new();
        for (number, key) in keys.iter().enumerate() {
            slots.entry(Slot::for_key(key).number()).or_default().push(number);
        }
        let mut found = vec![false; keys.len()];
        for numbers in slots.into_values() {
            let together: Vec<_> = numbers.iter().map(|number| keys[*number].clone()).collect();
            let removed = found.iter().filter(|found| **found).count() as u64;
            let outcome = self.remove_together(&together).map_err(|failure| match removed {
                0 => failure,
                _ => failure.with_partial_progress(&format!(
                    "the removal of {}",
                    pluralize(removed, "key")
                )),
            });
            for (number, was_there) in numbers.into_iter().zip(outcome?) {
                found[number] = was_there;
            }
        }
        Ok(found)
    }

    fn remove_together(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>> {
        let mut commands: Vec<Command> = keys.iter().map(|key| cmd("EXISTS").arg(key)).collect();
        commands.push(keys.iter().fold(cmd("DEL"), Command::arg));
        let replies = self.link.run_transaction(&commands)?;
        let found = replies.iter().take(keys.len());
        found.map(|reply| Ok(expect_integer("EXISTS", reply, self.link.name())? > 0)).collect()
    }

    /// Counts all keys, or only those that begin with `prefix`.
    pub fn count(&mut self, prefix: Option<&[u8]>) -> Result<u64> {
        retry_across_failovers(&mut self.link, |link, _| {
            let mut count = 0;
            let mut seen = SeenKeys::new();
            for_each_leader(link, |link| {
                count += match prefix {
                    Some(prefix) => count_prefix(link, prefix, &mut seen)?,
                    None => database_size(link)?,
                };
                Ok(IterationControl::Continue)
            })?;
            Ok(count)
        })
    }

    /// Returns the raw text of `INFO`, which consists of sections of `name:value` lines.
    pub fn info(&mut self) -> Result<String> {
        let reply = self.link.query(&cmd("INFO"), CommandAccess::Reads)?;
        let text = expect_bytes("INFO", reply, self.link.name())?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Calls `each` once for every key that matches the query. If values are requested, keys of
    /// unknown types are skipped. Returns the number of skipped keys.
    pub fn list(
        &mut self,
        query: &Query<'_>,
        each: &mut dyn FnMut(Record) -> Result<IterationControl>,
    ) -> Result<u64> {
        let mut left_out = 0;
        self.list_including_unreadable(query, &mut |item| {
            let FetchedKey::Record(record) = item else {
                left_out += 1;
                return Ok(IterationControl::Continue);
            };
            each(record)
        })?;
        Ok(left_out)
    }

    /// Calls `each` once for every key that matches the query, including keys whose values cannot
    /// be read.
    pub fn list_including_unreadable(
        &mut self,
        query: &Query<'_>,
        each: &mut dyn FnMut(FetchedKey) -> Result<IterationControl>,
    ) -> Result<()> {
        let times = if query.detail.has_expiry() { Some(self.times()?) } else { None };
        let mut seen = SeenKeys::new();
        retry_across_failovers(&mut self.link, |link, wait| {
            for_each_leader(link, |link| {
                list_node(link, query, times, &mut seen, &mut |item| {
                    wait.reset();
                    each(item)
                })
            })
        })?;
        Ok(())
    }
}

pub fn database_size(link: &mut ServerConnection) -> Result<u64> {
    let reply = link.query(&cmd("DBSIZE"), CommandAccess::Reads)?;
    Ok(u64::try_from(expect_integer("DBSIZE", &reply, link.name())?).unwrap_or(0))
}

fn count_prefix(link: &mut ServerConnection, prefix: &[u8], seen: &mut SeenKeys) -> Result<u64> {
    let mut pages = KeyScanner::start(KeyFilter::from_prefix(prefix));
    let mut count = 0;
    while let Some(keys) = pages.next_page(link)? {
        count += keys.iter().filter(|key| seen.insert(key)).count() as u64;
    }
    Ok(count)
}

/// Calls `each` for every key on one node that is not yet in `seen`. A key is only added to `seen`
/// when it is passed to `each`, so retrying the scan after a failover neither skips nor repeats
/// keys.
fn list_node(
    link: &mut ServerConnection,
    query: &Query<'_>,
    times: Option<ExpiryCommand>,
    seen: &mut SeenKeys,
    each: &mut dyn FnMut(FetchedKey) -> Result<IterationControl>,
) -> Result<IterationControl> {
    let mut pages = KeyScanner::start(KeyFilter::from_prefix(query.prefix));
    while let Some(mut keys) = pages.next_page(link)? {
        keys.retain(|key| !seen.contains(key));
        let mut visit = |item: FetchedKey| {
            let is_new = match &item {
                FetchedKey::Record(Record { key, .. }) | FetchedKey::Unreadable { key, .. } => {
                    seen.insert(key)
                }
                FetchedKey::Vanished(_) => false,
            };
            if is_new { each(item) } else { Ok(IterationControl::Continue) }
        };
        let flow = if query.detail.has_values() {
            visit_records(link, keys, times, &mut visit)?
        } else {
            list_keys(link, keys, times, &mut |record| visit(FetchedKey::Record(record)))?
        };
        if flow == IterationControl::Stop {
            return Ok(IterationControl::Stop);
        }
    }
    Ok(IterationControl::Continue)
}

fn list_keys(
    link: &mut ServerConnection,
    keys: Vec<Vec<u8>>,
    times: Option<ExpiryCommand>,
    each: &mut dyn FnMut(Record) -> Result<IterationControl>,
) -> Result<IterationControl> {
    if let Some(times) = times
        && !keys.is_empty()
    {
        let mut packed = Vec::new();
        keys.iter().for_each(|key| times.command(key).encode_into(&mut packed));
        link.send(&packed)
            .map_err(|broken| link.connection_lost_error(&broken, CommandAccess::Reads))?;
    }
    let asked = now();
    for key in keys {
        let expires_at = match read_expiry(link, times, asked)? {
            KeyExpiry::Gone => continue,
            KeyExpiry::Ever => None,
            KeyExpiry::Until(at) => Some(at),
        };
        if each(Record::string(key, Vec::new(), expires_at))? == IterationControl::Stop {
            return Ok(IterationControl::Stop);
        }
    }
    Ok(IterationControl::Continue)
}

/// Returns the names of the server's search indexes. The list is empty if the server lacks search
/// or refuses to list them.
pub fn list_search_index_names(link: &mut ServerConnection) -> Result<Vec<Vec<u8>>> {
    Ok(SearchIndex::parse_index_names(&link.try_query(&cmd("FT._LIST"), CommandAccess::Reads)?))
}
