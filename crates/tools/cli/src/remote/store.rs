//! Implements the CLI's store operations against a remote server.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_client::SearchIndex;
use aryavarth_resp::{Command, Value, cmd};
use aryavarth_topology::Slot;
use aryavarth_types::catalog::Entry;

use super::catalog;
use super::cluster::{Leaders, across_failovers, at_each};
use super::databases::databases;
use super::link::{Effect, Link};
use super::records::{Item, visit_records};
use super::replies::{bytes, integer, unexpected};
use super::scan::{Lasting, Pages, Seen, Selection, Times, lasting, now};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::counted;
use crate::spelling::named;
use crate::store::{Condition, Detail, Flow, Query, Record, SetResult, Terms};

pub struct RemoteStore {
    link: Link,
    /// The database specified in the server address, if any.
    chosen: Option<u64>,
    /// The expiry command that the server supports, detected on first use.
    times: Option<Times>,
}

impl RemoteStore {
    pub fn new(link: Link) -> RemoteStore {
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

    pub fn has_chosen_database(&self) -> bool {
        self.chosen.is_some()
    }

    /// Opens a fresh connection, discarding any unread replies.
    pub fn reconnect(&mut self) -> Result<()> {
        self.link = self.link.again()?;
        Ok(())
    }

    /// Switches to another database.
    pub fn select(&mut self, database: u64) -> Result<()> {
        self.link.select(database)
    }

    /// Returns the server's function libraries, or none if the user selected a single database.
    pub fn libraries(&mut self) -> Result<Vec<Entry>> {
        match self.chosen {
            None => across_failovers(&mut self.link, |link, _| catalog::libraries(link)),
            Some(_) => Ok(Vec::new()),
        }
    }

    pub fn indexes(&mut self) -> Result<Vec<Entry>> {
        across_failovers(&mut self.link, |link, _| catalog::indexes(link))
    }

    fn times(&mut self) -> Result<Times> {
        match self.times {
            Some(times) => Ok(times),
            None => Ok(*self.times.insert(Times::of(&mut self.link)?)),
        }
    }

    pub fn entry(&mut self, key: &[u8], detail: Detail) -> Result<Option<Record>> {
        if !detail.has_expiry() {
            let reply = self.link.ask(&cmd("GET").arg(key), Effect::Reads)?;
            let value = bytes("GET", reply, self.link.name())?;
            return Ok(value.map(|value| Record::string(key.to_vec(), value, None)));
        }
        // In a cluster, this request follows any redirection and so moves the connection to the
        // node that owns the key.
        self.link.ask(&cmd("TYPE").arg(key), Effect::Reads)?;
        let times = self.times()?;
        let mut found = None;
        let mut unreadable = None;
        visit_records(&mut self.link, vec![key.to_vec()], Some(times), &mut |item| {
            match item {
                Item::Record(record) => found = Some(record),
                Item::Unreadable { kind, .. } => unreadable = Some(kind),
                Item::Vanished(_) => {}
            }
            Ok(Flow::Continue)
        })?;
        match unreadable {
            Some(name) => {
                let text =
                    format!("{} has a value of type {name}, which cannot be read", named(key));
                Err(Failure::new(Exit::Input, text))
            }
            None => Ok(found),
        }
    }

    pub fn set(&mut self, key: &[u8], value: &[u8], terms: Terms) -> Result<SetResult> {
        let set = cmd("SET").arg(key).arg(value);
        let set = match terms.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)) {
            // The value has already expired. Redis refuses a time to live of 0, but accepts a time
            // in the past.
            Some(0) => set.arg("PXAT").number(1),
            Some(milliseconds) => set.arg("PX").number(milliseconds),
            None => set,
        };
        let set = match terms.condition {
            Condition::Always => set,
            Condition::IfAbsent => set.arg("NX"),
            Condition::IfPresent => set.arg("XX"),
        };
        match self.link.ask(&set, Effect::Writes)? {
            Value::Null => Ok(SetResult::Declined),
            reply if reply.is_ok() => Ok(SetResult::Written),
            other => Err(unexpected("SET", &other, self.link.name())),
        }
    }

    /// Removes keys and returns which of them existed. Keys of the same slot are removed
    /// atomically.
    pub fn remove(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>> {
        if let [key] = keys {
            let reply = self.link.ask(&cmd("DEL").arg(key), Effect::Writes)?;
            return Ok(vec![integer("DEL", &reply, self.link.name())? > 0]);
        }
        if keys.is_empty() || Leaders::wait_for(&mut self.link)?.is_none() {
            return self.remove_together(keys);
        }
        let mut slots: BTreeMap<u16, Vec<usize>> = BTreeMap::new();
        for (number, key) in keys.iter().enumerate() {
            slots.entry(Slot::of(key).number()).or_default().push(number);
        }
        let mut found = vec![false; keys.len()];
        for numbers in slots.into_values() {
            let together: Vec<_> = numbers.iter().map(|number| keys[*number].clone()).collect();
            let removed = found.iter().filter(|found| **found).count() as u64;
            let outcome = self.remove_together(&together).map_err(|failure| match removed {
                0 => failure,
                _ => failure.after_part(&format!("the removal of {}", counted(removed, "key"))),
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
        let replies = self.link.transact(&commands)?;
        let found = replies.iter().take(keys.len());
        found.map(|reply| Ok(integer("EXISTS", reply, self.link.name())? > 0)).collect()
    }

    /// Counts all keys, or only those that begin with `prefix`.
    pub fn count(&mut self, prefix: Option<&[u8]>) -> Result<u64> {
        across_failovers(&mut self.link, |link, _| {
            let mut count = 0;
            let mut seen = Seen::new();
            at_each(link, |link| {
                count += match prefix {
                    Some(prefix) => count_prefix(link, prefix, &mut seen)?,
                    None => size(link)?,
                };
                Ok(Flow::Continue)
            })?;
            Ok(count)
        })
    }

    /// Returns the raw text of `INFO`, which consists of sections of `name:value` lines.
    pub fn info(&mut self) -> Result<String> {
        let reply = self.link.ask(&cmd("INFO"), Effect::Reads)?;
        let text = bytes("INFO", reply, self.link.name())?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Calls `each` once for every key that matches the query. If values are requested, keys of
    /// unknown types are skipped. Returns the number of skipped keys.
    pub fn list(
        &mut self,
        query: &Query<'_>,
        each: &mut dyn FnMut(Record) -> Result<Flow>,
    ) -> Result<u64> {
        let mut left_out = 0;
        self.list_items(query, &mut |item| {
            let Item::Record(record) = item else {
                left_out += 1;
                return Ok(Flow::Continue);
            };
            each(record)
        })?;
        Ok(left_out)
    }

    /// Calls `each` once for every key that matches the query, including keys whose values cannot
    /// be read.
    pub fn list_items(
        &mut self,
        query: &Query<'_>,
        each: &mut dyn FnMut(Item) -> Result<Flow>,
    ) -> Result<()> {
        let times = if query.detail.has_expiry() { Some(self.times()?) } else { None };
        let mut seen = Seen::new();
        across_failovers(&mut self.link, |link, wait| {
            at_each(link, |link| {
                list_node(link, query, times, &mut seen, &mut |item| {
                    wait.reset();
                    each(item)
                })
            })
        })?;
        Ok(())
    }
}

pub fn size(link: &mut Link) -> Result<u64> {
    let reply = link.ask(&cmd("DBSIZE"), Effect::Reads)?;
    Ok(u64::try_from(integer("DBSIZE", &reply, link.name())?).unwrap_or(0))
}

fn count_prefix(link: &mut Link, prefix: &[u8], seen: &mut Seen) -> Result<u64> {
    let mut pages = Pages::of(Selection::of_prefix(prefix));
    let mut count = 0;
    while let Some(keys) = pages.next(link)? {
        count += keys.iter().filter(|key| seen.is_new(key)).count() as u64;
    }
    Ok(count)
}

/// Calls `each` for every key on one node that is not yet in `seen`. A key is marked as seen only
/// when it is delivered, so a scan that is retried after a failover picks up the keys that were
/// interrupted.
fn list_node(
    link: &mut Link,
    query: &Query<'_>,
    times: Option<Times>,
    seen: &mut Seen,
    each: &mut dyn FnMut(Item) -> Result<Flow>,
) -> Result<Flow> {
    let mut pages = Pages::of(Selection::of_prefix(query.prefix));
    while let Some(mut keys) = pages.next(link)? {
        keys.retain(|key| !seen.contains(key));
        let mut visit = |item: Item| {
            let is_new = match &item {
                Item::Record(Record { key, .. }) | Item::Unreadable { key, .. } => seen.is_new(key),
                Item::Vanished(_) => false,
            };
            if is_new { each(item) } else { Ok(Flow::Continue) }
        };
        let flow = if query.detail.has_values() {
            visit_records(link, keys, times, &mut visit)?
        } else {
            list_keys(link, keys, times, &mut |record| visit(Item::Record(record)))?
        };
        if flow == Flow::Stop {
            return Ok(Flow::Stop);
        }
    }
    Ok(Flow::Continue)
}

fn list_keys(
    link: &mut Link,
    keys: Vec<Vec<u8>>,
    times: Option<Times>,
    each: &mut dyn FnMut(Record) -> Result<Flow>,
) -> Result<Flow> {
    if let Some(times) = times
        && !keys.is_empty()
    {
        let mut packed = Vec::new();
        keys.iter().for_each(|key| times.command(key).pack_into(&mut packed));
        link.send(&packed).map_err(|broken| link.lost(&broken, Effect::Reads))?;
    }
    let asked = now();
    for key in keys {
        let expires_at = match lasting(link, times, asked)? {
            Lasting::Gone => continue,
            Lasting::Ever => None,
            Lasting::Until(at) => Some(at),
        };
        if each(Record::string(key, Vec::new(), expires_at))? == Flow::Stop {
            return Ok(Flow::Stop);
        }
    }
    Ok(Flow::Continue)
}

/// Returns the names of the server's search indexes. The list is empty if the server lacks search
/// or refuses to list them.
pub fn search_indexes(link: &mut Link) -> Result<Vec<Vec<u8>>> {
    Ok(SearchIndex::names(&link.try_ask(&cmd("FT._LIST"), Effect::Reads)?))
}
