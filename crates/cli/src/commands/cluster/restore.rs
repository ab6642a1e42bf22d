//! `cluster restore`: loads a backup into a cluster.
//!
//! ```text
//!  check all files ─▶ no keys there? ─▶ mark ─▶ shard after shard ─▶ remove the mark
//! ```
//!
//! The *mark* is an ordinary key, which clients and `cluster status` can read. While it exists, the
//! cluster contains only a part of a backup. Restoring the same backup again is safe and completes
//! it.

use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth::{Create, KvStore, Maintenance, SEGMENTS};
use aryavarth_resp::cmd;
use aryavarth_topology::Database;
use aryavarth_values::rdb;

use super::{backup, connect, everywhere, status};
use crate::arguments::ClusterRestore;
use crate::backup_set::{Contents, Set, ShardFile};
use crate::commands::advice::{refuse_store, restore_advice};
use crate::commands::fill::{Acknowledge, Filler};
use crate::commands::{Context, Location, fill_server, verify};
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::files::{Scratch, take_empty_directory};
use crate::formats::Operation;
use crate::output::Output;
use crate::progress::{Progress, Unit};
use crate::remote::{Effect, Endpoint, Link, at_each, bytes, databases, size};
use crate::store::{Flow, Ingest};

/// The key that exists during a restore. Its value is the id of the backup.
pub const MARK: &str = "aryavarth:unfinished-restore";
/// Maximum number of records in a request.
const BATCH: NonZeroUsize = NonZeroUsize::new(1000).unwrap();
/// Maximum number of attempts for a shard.
const ATTEMPTS: usize = 10;
/// Delay between two attempts. Requests of the failed attempt are finished by then.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Runs the command. Fails before it writes anything with [`Exit::Damage`] if the backup is
/// corrupt, and with [`Exit::NotEmpty`] if the cluster has keys. Fails with
/// [`Exit::OutcomeUnknown`] if only a part was restored.
pub(super) fn run(
    arguments: &ClusterRestore,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let backup = &arguments.backup;
    if backup.to_string_lossy().contains("://") {
        let text = "`cluster restore` takes a directory. For a URL, run `aryavarth --dir NEW restore URL`, and \
                    start the first node of a new cluster on NEW";
        return Err(Failure::new(Exit::Usage, text));
    }
    if let Location::Server(endpoint) = context.location() {
        refuse_store(backup, endpoint)?;
    }
    let set = Set::open(backup)?;
    let mut link = connect(context)?;
    let status = status(&mut link, |endpoint| restore_advice(backup, endpoint))?;
    let endpoint = everywhere(&link, &status);
    let id = &set.manifest.id;
    if !arguments.replace {
        refuse_keys(&mut link, id)?;
    }
    verify::check(&set)?;
    if arguments.replace {
        remove_all(&mut link, id)?;
    }
    link.ask(&cmd("SET").arg(MARK).arg(id), Effect::Writes)?;
    let mut progress = Progress::new("restoring", Unit::Bytes);
    let (total, mut before) = (set.manifest.bytes(), 0);
    for shard in &set.manifest.shards {
        let show = |at| progress.update(before + at, Some(total));
        restore(&set, shard, &endpoint, output, show).map_err(unfinished)?;
        before += shard.bytes;
    }
    drop(progress);
    if let Some(payload) = set.manifest.functions() {
        let policy = if arguments.replace { "FLUSH" } else { "REPLACE" };
        let restore = cmd("FUNCTION").arg("RESTORE").arg(payload).arg(policy);
        endpoint.connect()?.ask(&restore, Effect::Writes).map_err(unfinished)?;
    }
    // The node of the first connection may have failed meanwhile.
    let removed = endpoint.connect()?.ask(&cmd("DEL").arg(MARK), Effect::Writes);
    removed.map_err(unfinished)?;
    backup::show_result("restored", &set.manifest, output)
}

fn unfinished(failure: Failure) -> Failure {
    let text = "the restore is not finished: run it again, which is safe";
    match failure {
        Failure::Told { exit, message, .. } => {
            Failure::Told { exit, message, hint: Some(text.to_owned()) }
        }
        other => other,
    }
}

/// The id of the backup whose restore was interrupted, if any.
pub fn unfinished_restore(link: &mut Link) -> Result<Option<String>> {
    let mark = link.ask(&cmd("GET").arg(MARK), Effect::Reads)?;
    let id = bytes("GET", mark, link.name())?;
    Ok(id.map(|id| String::from_utf8_lossy(&id).into_owned()))
}

/// Fails with [`Exit::Refused`] if a restore to the cluster was interrupted.
pub(super) fn refuse_unfinished(link: &mut Link) -> Result<()> {
    let Some(id) = unfinished_restore(link)? else { return Ok(()) };
    let text = format!("the restore of backup {id} to this cluster is not finished");
    let restore = link.endpoint().command_line().words("cluster restore DIR");
    let advice =
        format!("run {restore} again, or remove the key {MARK} to keep the cluster in this state");
    Err(Failure::new(Exit::Refused, text).hinted(Exit::Refused, advice))
}

/// Fails if the cluster has keys that are not from an interrupted restore of this backup.
fn refuse_keys(link: &mut Link, id: &str) -> Result<()> {
    let unfinished = unfinished_restore(link)?;
    if unfinished.as_deref() == Some(id) {
        return Ok(());
    }
    let keys = count(link)?;
    if keys == 0 {
        return Ok(());
    }
    let text = match unfinished {
        Some(other) => format!("the cluster has part of another backup, {other}"),
        None => format!("the cluster has {}", crate::output::counted(keys, "key")),
    };
    let advice = "use --replace to remove all keys first";
    Err(Failure::new(Exit::NotEmpty, text).hinted(Exit::NotEmpty, advice))
}

/// The number of keys in all databases.
fn count(link: &mut Link) -> Result<u64> {
    let (mut keys, selected) = (0, link.endpoint().address.database.unwrap_or(0));
    for database in databases(link)? {
        link.select(database)?;
        at_each(link, |link| {
            keys += size(link)?;
            Ok(Flow::Continue)
        })?;
    }
    link.select(selected)?;
    Ok(keys)
}

/// Removes all keys. The mark exists from the first removal on.
fn remove_all(link: &mut Link, id: &str) -> Result<()> {
    let mark = cmd("SET").arg(MARK).arg(id);
    link.ask(&mark, Effect::Writes)?;
    let mut both = cmd("FLUSHALL").packed();
    mark.pack_into(&mut both);
    at_each(link, |link| {
        link.send(&both).map_err(|broken| link.lost(&broken, Effect::Writes))?;
        let flushed = link.answer(Effect::Writes);
        // Only the node that leads the mark's slot accepts it.
        link.reply(Effect::Writes)?;
        flushed.map(|_| Flow::Continue)
    })
    .map_err(unfinished)
}

/// Restores a shard. If this fails, it starts again: the last write of a key wins.
fn restore(
    set: &Set,
    shard: &ShardFile,
    endpoint: &Endpoint,
    output: &mut Output,
    mut show: impl FnMut(u64),
) -> Result<()> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let failure = match try_restore(set, shard, endpoint, output, &mut show) {
            Err(failure)
                if attempts < ATTEMPTS
                    && (failure.is(Exit::Unreachable) || failure.is(Exit::OutcomeUnknown)) =>
            {
                failure
            }
            restored => return restored,
        };
        if let Failure::Told { message, .. } = &failure {
            let text = format!("restoring {} again: {message}", shard.file);
            warn(output.style(), Exit::Unreachable, &text);
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

fn try_restore(
    set: &Set,
    shard: &ShardFile,
    endpoint: &Endpoint,
    output: &mut Output,
    show: &mut impl FnMut(u64),
) -> Result<()> {
    let mut filler = Filler::new(fill_server(endpoint)?, BATCH, Acknowledge::Nothing, output);
    fill(set, shard, &mut filler, show)
}

/// Writes the records of a shard.
fn fill(
    set: &Set,
    shard: &ShardFile,
    filler: &mut Filler<'_>,
    show: &mut impl FnMut(u64),
) -> Result<()> {
    let mut fill = |database: Database| {
        filler.select(u64::from(database.0))?;
        set.replay(shard, database, |operation, at| add(filler, operation, at, show))
    };
    // Reads the file once for each database, which is nearly always only the first.
    let Contents { mut databases, turns } = fill(Database::FIRST)?;
    databases.remove(&Database::FIRST);
    databases.into_iter().try_for_each(|database| fill(database).map(drop))?;
    for turn in turns {
        filler.select_elements()?;
        set.replay_elements(shard, turn, |operation, at| add(filler, operation, at, show))?;
    }
    filler.submit()?;
    filler.settle_all()
}

/// Adds a record that ends before offset `at` of its file.
fn add(
    filler: &mut Filler<'_>,
    operation: Operation,
    at: u64,
    show: &mut impl FnMut(u64),
) -> Result<()> {
    filler.add(operation)?;
    if filler.is_full() {
        filler.submit()?;
        show(at);
    }
    Ok(())
}

/// `restore` with the backup of a cluster: creates a local store with all keys. The store appears
/// in `directory` only when it is complete.
pub fn restore_to_directory(from: &Path, context: &Context, output: &mut Output) -> Result<()> {
    let (set, directory) = (Set::open(from)?, context.directory()?);
    verify::check(&set)?;
    let is_new = take_empty_directory(directory)?;
    let scratch = Scratch::create(directory, "restore", is_new)?;
    let options = context.reading().create(Create::IfMissing);
    let store =
        KvStore::open_with(scratch.join("store"), options.maintenance(Maintenance::Background))?;
    let ingest = Ingest::into_directory(context.select(store)?);
    let mut filler = Filler::new(ingest, BATCH, Acknowledge::Nothing, output);
    let mut progress = Progress::new("restoring", Unit::Bytes);
    let (total, mut before) = (set.manifest.bytes(), 0);
    for shard in &set.manifest.shards {
        fill(&set, shard, &mut filler, &mut |at| progress.update(before + at, Some(total)))?;
        before += shard.bytes;
    }
    drop(progress);
    if let Some(payload) = set.manifest.functions() {
        let codes = rdb::decode_functions(&payload, MAX_VALUE_LENGTH);
        for code in codes.map_err(|error| Failure::new(Exit::Damage, error.to_string()))? {
            filler.add_library(&code)?;
        }
    }
    filler.close()?;
    scratch.release(&Path::new("store").join(SEGMENTS))?;
    backup::show_result("restored", &set.manifest, output)
}
