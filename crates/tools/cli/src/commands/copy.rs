//! `import --from`: copies the keys of a running Redis server, including their expiry times.
//! Databases keep their numbers unless only one is copied.
//!
//! `SCAN` does not provide a snapshot, so the command starts tracking changes on the source before
//! it reads anything. After the first full pass, it copies the changed keys again, and repeats
//! until a round finds no changes. If clients keep writing, it eventually gives up and reports that
//! the copy is incomplete.
//!
//! ```text
//! source: SCAN ─▶ TYPE ─▶ GET or DUMP, PEXPIRETIME ─▶ batches ─▶ local store or server
//!           └─ keys changed concurrently ─▶ copied again, until a round finds no changes
//! ```
//!
//! Invariants:
//! - If the command succeeds, the target contains every write, including deletions, that the source
//!   acknowledged before the command finished.
//! - Running the command again is safe, because it overwrites keys with the source's current
//!   values.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_resp::{Value, cmd};
use aryavarth_types::catalog::CatalogEntry;
use aryavarth_types::glob::Pattern;
use serde_json::json;

use super::batch_writer::{AcknowledgeMode, BatchWriter, OnRejectedRecord, OversizedRecord};
use super::definitions::DefinitionImporter;
use super::skipped::SkipReport;
use super::{Context, StoreLocation, parse_address_option};
use crate::arguments::ImportArgs;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::formats::Operation;
use crate::output::{Output, OutputStyle, pluralize};
use crate::progress::{Progress, Unit};
use crate::remote::{
    ChangeTracker, CommandAccess, Endpoint, ExpiryCommand, FetchedKey, KeyFilter, KeyScanner,
    SeenKeys, ServerConnection, ServerKind, catalog, database_size, databases, for_each_leader,
    list_search_index_names, visit_records,
};
use crate::store::{IterationControl, Record};

/// How long to keep catching up on changed keys after the initial copy before giving up.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of changed keys that are read from the source in one batch.
const PAGE: usize = 1000;
/// Number of `SCAN` pages between polls for change notifications, so that the source does not have
/// to buffer many.
const PAGES_PER_POLL: usize = 16;

/// Runs `import --from`. See [`SkipReport::warn_or_fail`] for how data that cannot be copied is
/// reported.
///
/// # Errors
/// Fails with [`Exit::Unreachable`] if the connection to the source breaks, in which case the keys
/// copied so far remain. Fails with [`Exit::OutcomeUnknown`] if the target is missing some of the
/// source's writes.
pub fn run(
    url: &str,
    arguments: &ImportArgs,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let endpoint = source(url, arguments, context, output.style())?;
    let name = endpoint.address.to_string();
    let mut link = endpoint.connect().map_err(|failure| failure.with_prefix("--from"))?;
    let mut source = Source::watch(&mut link, arguments)?;
    let selected = match context.location() {
        StoreLocation::Server(endpoint) => endpoint.address.database.unwrap_or(0),
        StoreLocation::Directory(_) => 0,
    };
    let ingest = context.open_for_ingest(None)?;
    let style = output.style();
    let mut filler = BatchWriter::new(ingest, arguments.batch, AcknowledgeMode::Nothing, output);
    filler.on_refusal = OnRejectedRecord::Skip;
    let mut skipped = SkipReport::default();
    let mut copy = Copy {
        source: &mut source,
        selected,
        current: selected,
        changed: 0,
        rewritten: 0,
        filler: &mut filler,
        skipped: &mut skipped,
        definitions: DefinitionImporter::new(arguments, endpoint.address.database, context, style),
        style,
    };
    let read = copy.run(&mut link);
    let changed = copy.changed;
    let rewritten = copy.rewritten;
    let (stored, outcome) = skipped.finish(filler, read, style);
    let copied = stored.saturating_sub(rewritten);
    // Check once more for new writes on the source, because closing the store may have taken a long
    // time.
    outcome.and_then(|()| source.check_no_new_writes(&name)).map_err(|failure| match copied {
        0 => failure,
        _ => {
            let part = pluralize(copied, "key");
            failure.with_partial_progress(&format!(
                "copying {part} (it is safe to run the command again)"
            ))
        }
    })?;
    let json = json!({ "records": copied, "changes": changed, "skipped": skipped });
    let changes = match changed {
        0 => String::new(),
        _ => format!(", then {} made meanwhile", pluralize(changed, "change")),
    };
    let copied = pluralize(copied, "key");
    output.print_result(
        &json,
        &format!("copied {copied} from {name}{changes}{}", skipped.summary_suffix()),
    )?;
    skipped.warn_or_fail(arguments, style)
}

fn source(
    url: &str,
    arguments: &ImportArgs,
    context: &Context,
    style: OutputStyle,
) -> Result<Endpoint> {
    // Reject a bare name such as `dump.rdb`, which is more likely to be a file than a host.
    if !url.contains(':') && url.parse::<u16>().is_err() {
        let message = "--from takes PORT, HOST:PORT, or a URL such as redis://host:6379";
        return Err(Failure::new(Exit::Usage, message));
    }
    let mut address = parse_address_option("--from", url, style)?;
    if let Some(database) = arguments.db {
        address.database = Some(database);
    }
    Endpoint::from_url(context.connection_args(), address)
}

/// The data selected for copying from the source server, and the changes observed in it.
struct Source {
    /// The databases to copy. Empty if the user specified a single database, which the connection
    /// has already selected.
    databases: BTreeSet<u64>,
    pattern: Option<Vec<u8>>,
    times: ExpiryCommand,
    changes: ChangeTracker,
    /// The keys copied so far. They are tracked only if a single database was requested. Change
    /// notifications do not name the database, so this set is needed to tell a deleted key from one
    /// that belongs to a different database.
    copied: Option<SeenKeys>,
    /// The number of expired keys that the source reported when the most recent pass over the
    /// changed keys began, if available.
    expired: Option<u64>,
    /// The source's count of write commands at the start of the last pass over changed keys, if
    /// available. It is only recorded when several databases are copied.
    writes: Option<u64>,
}

impl Source {
    fn watch(link: &mut ServerConnection, arguments: &ImportArgs) -> Result<Source> {
        // Start tracking changes before reading any data, so that none is missed.
        let changes = ChangeTracker::watch(link)?;
        let chosen = link.endpoint().address.database;
        let databases = match chosen {
            Some(_) => BTreeSet::new(),
            None => numbers(link)?,
        };
        let pattern = arguments.pattern.as_ref().map(|text| text.as_encoded_bytes().to_vec());
        let times = ExpiryCommand::detect(link)?;
        let copied = chosen.map(|_| SeenKeys::new());
        Ok(Source { databases, pattern, times, changes, copied, expired: None, writes: None })
    }

    /// Returns the databases to visit, where `None` stands for the connection's current database.
    fn selections(&self) -> Vec<Option<u64>> {
        match self.databases.is_empty() {
            true => vec![None],
            false => self.databases.iter().copied().map(Some).collect(),
        }
    }

    /// Returns the matching keys that have changed on a source node since the previous call.
    fn take_changed(&mut self, node: usize) -> Vec<Vec<u8>> {
        let pattern = self.pattern.as_deref().map(Pattern::new);
        let mut keys = self.changes.nodes[node].take_changed_keys();
        keys.retain(|key| pattern.as_ref().is_none_or(|pattern| pattern.matches(key)));
        keys
    }

    /// Fails if clients have written to the source since the changed keys were last copied.
    fn check_no_new_writes(&mut self, name: &str) -> Result<()> {
        self.changes.receive_notifications()?;
        self.changes.check_leaders_unchanged()?;
        self.changes.check_no_untracked_writes().map_err(hinted)?;
        let mut present = 0;
        let mut gone = 0;
        for node in 0..self.changes.nodes.len() {
            let mut keys = self.take_changed(node);
            for database in self.selections() {
                let link = self.changes.nodes[node].read_connection()?;
                database.map_or(Ok(()), |database| link.select(database))?;
                let mut missing = Vec::new();
                for key in keys {
                    let exists = link.query(&cmd("EXISTS").arg(&key), CommandAccess::Reads)?;
                    if exists == Value::Integer(0) {
                        missing.push(key);
                    } else {
                        present += 1;
                    }
                }
                keys = missing;
            }
            keys.retain(|key| self.copied.as_mut().is_none_or(|copied| copied.remove(key)));
            gone += keys.len() as u64;
        }
        // These keys were reported as changed but still exist. If the source has run no write
        // command, each notification must refer to a key with the same name that disappeared from
        // another database.
        if present > 0
            && self.writes.is_some()
            && self.changes.write_command_count()? == self.writes
        {
            gone += std::mem::take(&mut present);
        }
        // Do not count keys that disappeared only because they expired. They will expire in the
        // target as well.
        if gone > 0 {
            let expired = self.changes.expired_key_count()?.zip(self.expired);
            gone = gone.saturating_sub(expired.map_or(0, |(now, before)| now - before.min(now)));
        }
        if present + gone == 0 { Ok(()) } else { Err(still_written(name)) }
    }
}

/// Returns the numbers of the source's non-empty databases, always including database 0.
fn numbers(link: &mut ServerConnection) -> Result<BTreeSet<u64>> {
    let mut found = databases(link).map_err(|failure| {
        failure.with_default_hint_if_exit_code(Exit::Refused, "name the database to copy with --db")
    })?;
    found.insert(0);
    Ok(found)
}

fn still_written(name: &str) -> Failure {
    let text = format!("clients still write to {name}, so the copy lacks the last changes");
    hinted(Failure::new(Exit::OutcomeUnknown, text))
}

fn hinted(failure: Failure) -> Failure {
    let advice = "stop the clients of the source, then copy again to an empty target";
    failure.with_hint_if_exit_code(Exit::OutcomeUnknown, advice)
}

struct Copy<'c, 'o> {
    source: &'c mut Source,
    /// The target database that the user selected.
    selected: u64,
    /// The target database currently being written.
    current: u64,
    /// Number of keys that were copied again because they changed during the import.
    changed: u64,
    /// Number of writes made to copy changed keys. One changed key can cause several writes,
    /// because it may exist in several databases.
    rewritten: u64,
    filler: &'c mut BatchWriter<'o>,
    skipped: &'c mut SkipReport,
    definitions: DefinitionImporter,
    style: OutputStyle,
}

impl Copy<'_, '_> {
    /// Copies all keys, and then keeps copying changed keys until a round finds none.
    fn run(&mut self, link: &mut ServerConnection) -> Result<()> {
        for database in self.source.selections() {
            self.copy_database(link, database)?;
        }
        self.record_skipped_indexes(link)?;
        let begun = now();
        let mut entries = Vec::new();
        loop {
            // Check the deadline before copying the changed keys rather than afterwards. Otherwise
            // a single slow pass could use up the time and make the copy fail, even if clients have
            // already stopped writing.
            let is_last = begun.elapsed() > FOLLOW_TIMEOUT;
            self.copy_catalog(link, &mut entries)?;
            self.filler.submit()?;
            self.filler.await_commits()?;
            self.source.expired = self.source.changes.expired_key_count()?;
            if self.source.databases.len() > 1 {
                self.source.writes = self.source.changes.write_command_count()?;
            }
            self.source.changes.receive_notifications()?;
            if !self.copy_new_databases(link)? && self.copy_changes()? == 0 {
                return Ok(());
            }
            if is_last {
                return Err(still_written(link.name()));
            }
        }
    }

    /// Selects `database` on both the source and the target. If only one database is being copied,
    /// the target instead uses the database that the user chose.
    fn select(&mut self, link: &mut ServerConnection, database: Option<u64>) -> Result<()> {
        database.map_or(Ok(()), |database| link.select(database))?;
        let is_alone = self.source.databases.len() <= 1;
        let target = database.filter(|_| !is_alone).unwrap_or(self.selected);
        if target != self.current {
            self.filler.select(target)?;
            self.current = target;
        }
        Ok(())
    }

    fn copy_database(&mut self, link: &mut ServerConnection, database: Option<u64>) -> Result<()> {
        self.select(link, database)?;
        let mut progress = Progress::new("copying", Unit::Entries);
        // The progress total only includes the keys of the cluster nodes visited so far.
        let mut seen = 0;
        let mut total = self.source.pattern.is_none().then_some(0);
        for_each_leader(link, |link| {
            if let Some(total) = &mut total {
                *total += database_size(link)?;
            }
            let mut pages = KeyScanner::start(KeyFilter { pattern: self.source.pattern.clone() });
            let mut number = 0_usize;
            while let Some(keys) = pages.next_page(link)? {
                visit_records(link, keys, Some(self.source.times), &mut |item| {
                    seen += 1;
                    self.store(item)?;
                    progress.update(seen, total);
                    Ok(IterationControl::Continue)
                })?;
                number += 1;
                if number.is_multiple_of(PAGES_PER_POLL) {
                    self.source.changes.receive_notifications()?;
                }
                if self.source.changes.has_large_backlog() {
                    self.copy_changes()?;
                    self.select(link, database)?;
                }
            }
            Ok(IterationControl::Continue)
        })
    }

    fn store(&mut self, item: FetchedKey) -> Result<()> {
        match item {
            FetchedKey::Record(Record { key, value, tag, expires_at, .. }) => {
                if let Some(copied) = &mut self.source.copied {
                    copied.insert(&key);
                }
                let set = Operation::Set { key, value, tag, expires_at };
                self.skipped.store_or_skip(set, self.filler)?;
            }
            FetchedKey::Unreadable { kind, .. } => {
                *self.skipped.types.entry(kind).or_default() += 1
            }
            FetchedKey::Vanished(_) => self.skipped.vanished += 1,
        }
        Ok(())
    }

    /// Copies any databases that have become non-empty during the import. Returns whether there
    /// were any.
    fn copy_new_databases(&mut self, link: &mut ServerConnection) -> Result<bool> {
        if self.source.databases.is_empty() {
            return Ok(false);
        }
        let new: Vec<u64> = numbers(link)?.difference(&self.source.databases).copied().collect();
        for database in &new {
            if self.selected != 0 {
                let text = "several databases cannot be copied into one: choose one with --db";
                return Err(Failure::new(Exit::Usage, text));
            }
            self.source.databases.insert(*database);
            self.copy_database(link, Some(*database))?;
        }
        Ok(!new.is_empty())
    }

    /// Copies the keys that are known to have changed, and returns the number of writes made.
    fn copy_changes(&mut self) -> Result<u64> {
        let begun = self.rewritten;
        for node in 0..self.source.changes.nodes.len() {
            let keys = self.source.take_changed(node);
            if keys.is_empty() {
                continue;
            }
            let before = self.rewritten;
            let mut link = self.source.changes.nodes[node].take_read_connection()?;
            for database in self.source.selections() {
                self.select(&mut link, database)?;
                for page in keys.chunks(PAGE) {
                    visit_records(
                        &mut link,
                        page.to_vec(),
                        Some(self.source.times),
                        &mut |item| self.store_change(item).map(|()| IterationControl::Continue),
                    )?;
                }
            }
            self.source.changes.nodes[node].restore_read_connection(link);
            self.changed += (self.rewritten - before).min(keys.len() as u64);
        }
        Ok(self.rewritten - begun)
    }

    /// Updates or deletes a key in the target to match its current state on the source.
    fn store_change(&mut self, item: FetchedKey) -> Result<()> {
        let key = match &item {
            FetchedKey::Record(record) if record.value.len() <= MAX_VALUE_LENGTH => {
                self.rewritten += 1;
                return self.store(item);
            }
            FetchedKey::Record(Record { key, .. }) | FetchedKey::Unreadable { key, .. } => {
                let key = key.clone();
                self.store(item)?;
                key
            }
            FetchedKey::Vanished(key) => key.clone(),
        };
        let is_foreign = self.source.copied.as_mut().is_some_and(|copied| !copied.remove(&key));
        let remove = Operation::Remove { key };
        if is_foreign || OversizedRecord::from_operation(&remove).is_some() {
            return Ok(());
        }
        self.rewritten += 1;
        self.skipped.store_or_skip(remove, self.filler)
    }

    /// Records the search indexes of a Redis source as skipped. The indexes of an Aryavarth source
    /// are copied with its catalog instead.
    fn record_skipped_indexes(&mut self, link: &mut ServerConnection) -> Result<()> {
        let count = list_search_index_names(link)?.len() as u64;
        if count == 0 || ServerKind::from_info(&link.info("default")?) != ServerKind::Redis {
            return Ok(());
        }
        let text = format!(
            "{} (`migrate` takes indexes over, and any spelling dictionaries)",
            pluralize(count, "search index")
        );
        // Report the indexes only once, because every master of a cluster has the same ones.
        if !self.skipped.other_data.contains(&text) {
            self.skipped.other_data.push(text);
        }
        Ok(())
    }

    /// Copies the function libraries and index definitions that are not already in `copied`.
    fn copy_catalog(
        &mut self,
        link: &mut ServerConnection,
        copied: &mut Vec<CatalogEntry>,
    ) -> Result<()> {
        let mut entries = Vec::new();
        for read in [catalog::fetch_libraries, catalog::fetch_indexes] {
            match read(link) {
                Err(Failure::Reported { exit: Exit::Refused, message, .. }) => {
                    if !std::mem::replace(&mut self.skipped.libraries_unknown, true) {
                        let text = format!("functions or indexes are not copied: {message}");
                        warn(self.style, Exit::Refused, &text);
                    }
                }
                read => entries.extend(read?),
            }
        }
        for entry in entries.iter().filter(|entry| !copied.contains(entry)) {
            self.skipped.store_catalog_entry(entry, &mut self.definitions, self.filler)?;
        }
        *copied = entries;
        Ok(())
    }
}

#[expect(clippy::disallowed_methods, reason = "a timeout for a server is no part of the store")]
fn now() -> Instant {
    Instant::now()
}
