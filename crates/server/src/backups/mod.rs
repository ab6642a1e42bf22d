//! Backups to object storage. The leader of each shard writes them; the crate `archive` has their layout.
//!
//! ```text
//!  aryavarth-backup   change stream ─▶ parts of the log      three times in each `backup-lag`
//!  aryavarth-full     snapshot ─▶ a full backup              when it is due, or after a gap; removes old objects
//! ```
//!
//! There are two threads, so that a long full backup does not delay the log. No client waits for either.

mod led_shard;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use aryavarth::Term;
use aryavarth_archive::{Archive, Error, Log, ObjectStorage, Result, Schedule, Shipped, upkeep};
use aryavarth_topology::ShardId;

use self::led_shard::LedShard;
use crate::clock;
use crate::cluster::Authority;
use crate::config::Config;
use crate::server::Server;
use crate::server::backup_progress::ShardProgress;

/// The settings that a restore needs to accept all keys.
pub(crate) const SETTINGS_OF_DATA: [&str; 2] = ["databases", "max-key-length"];
/// Interval at which the threads look for new work.
const TICK: Duration = Duration::from_millis(100);
/// How long requests may delay a graceful shutdown.
const GRACE: Duration = Duration::from_secs(5);
/// Maximum time between two checks of a shard's full backups, in milliseconds.
const CHECK_INTERVAL: u64 = 3_600_000;

/// Where the backups of this server go.
pub(crate) struct Destination {
    archive: Archive,
    server: Arc<OnceLock<Weak<Server>>>,
    /// Time between two parts of a log.
    interval: Duration,
    schedule: Schedule,
}

impl Destination {
    /// `None` without `backup-to`. Sends no request, so a server starts while the storage is unreachable.
    pub fn open(config: &Config) -> Result<Option<Destination>> {
        let Some(url) = config.backup_to.reveal() else { return Ok(None) };
        let server = Arc::<OnceLock<Weak<Server>>>::default();
        let (known, ending_since) = (Arc::clone(&server), OnceLock::new());
        let is_cancelled = move || {
            known.get().and_then(Weak::upgrade).is_some_and(|server| server.is_ending())
                && clock::monotonic() >= *ending_since.get_or_init(clock::monotonic) + GRACE
        };
        Ok(Some(Destination {
            archive: Archive::new(ObjectStorage::open(url, is_cancelled)?),
            server,
            interval: config.backup_lag.0 / 3,
            schedule: Schedule { every: config.backup_every.0, keep: config.backup_keep.0 },
        }))
    }

    /// Starts the threads. They end with the server.
    pub fn start(self, server: &Arc<Server>) -> std::io::Result<[JoinHandle<()>; 2]> {
        self.server.get_or_init(|| Arc::downgrade(server));
        let destination = Arc::new(self);
        let spawn = |name: &str, run: fn(&Destination, &Server)| {
            let (destination, server) = (Arc::clone(&destination), Arc::clone(server));
            Builder::new().name(name.to_owned()).spawn(move || run(&destination, &server))
        };
        Ok([spawn("aryavarth-backup", write_logs)?, spawn("aryavarth-full", write_fulls)?])
    }
}

fn now() -> u64 {
    clock::wall_millis().0
}

/// The log of a shard during one leadership.
struct Shipping {
    term: Option<Term>,
    /// `None` at first, and after a failure.
    log: Option<Log>,
    /// When the next part is due, by the monotonic clock.
    due: Duration,
    is_failing: bool,
}

fn write_logs(destination: &Destination, server: &Server) {
    let (mut logs, mut round) = (BTreeMap::<ShardId, Shipping>::new(), 0);
    loop {
        let is_last = server.ends_within(TICK);
        // In a cluster, the next leaders continue.
        if is_last && server.cluster.is_some() {
            return;
        }
        forget_lost_shards(server);
        for shard in LedShard::all(server) {
            let new =
                || Shipping { term: shard.term, log: None, due: Duration::ZERO, is_failing: false };
            let shipping = logs.entry(shard.id).or_insert_with(new);
            if shipping.term != shard.term {
                *shipping = new();
            }
            if !is_last && clock::monotonic() < shipping.due {
                continue;
            }
            shipping.due = clock::monotonic() + destination.interval;
            let progress =
                ShardProgress { safe_until: now(), has_full: false, check_at: None, round };
            server.backups.shards.lock().entry(shard.id).or_insert(progress);
            let continues = shipping.log.is_some();
            let shipped = shipping.ship(&destination.archive, &shard);
            round += 1;
            let mut shards = server.backups.shards.lock();
            let Some(progress) = shards.get_mut(&shard.id) else { continue };
            match shipped {
                Some(Shipped { until, needs_full: false })
                    if continues && progress.check_at.is_some() =>
                {
                    progress.safe_until =
                        if progress.has_full { until } else { progress.safe_until };
                }
                // After a failure, too: the check may find old objects that fill the bucket.
                _ => (progress.has_full, progress.round) = (false, round),
            }
            if progress.round == round && (shipped.is_some() || progress.check_at.is_some()) {
                progress.check_at = Some(0);
            }
        }
        if is_last {
            return;
        }
    }
}

/// Forgets the shards that other nodes lead. Those without a leader still count for the age of the backup.
fn forget_lost_shards(server: &Server) {
    let Some(cluster) = &server.cluster else { return };
    let is_kept =
        |id| matches!(cluster.shards.of(id).authority(), Authority::Leads(_) | Authority::Unsure);
    server.backups.shards.lock().retain(|id, _| is_kept(*id));
}

impl Shipping {
    /// Writes the new changes. Logs only the first of consecutive failures.
    fn ship(&mut self, archive: &Archive, shard: &LedShard<'_>) -> Option<Shipped> {
        let resume =
            || archive.claim(&shard.source()?).and_then(|()| Log::resume(archive, shard.id.0));
        let shipped = self.log.take().map_or_else(resume, Ok).and_then(|mut log| {
            let shipped = log.ship(archive, shard)?;
            self.log = Some(log);
            Ok(shipped)
        });
        match (&shipped, std::mem::replace(&mut self.is_failing, shipped.is_err())) {
            (Err(error), false) => {
                tracing::warn!(shard = %shard.id, %error, "backup of the log failed")
            }
            (Ok(_), true) => tracing::info!(shard = %shard.id, "backup of the log continues"),
            _ => {}
        }
        shard.server.backups.failures.fetch_add(shipped.is_err().into(), Ordering::Relaxed);
        shipped.ok()
    }
}

fn write_fulls(destination: &Destination, server: &Server) {
    let mut pause = TICK;
    while !server.ends_within(pause) {
        let began = clock::monotonic();
        pause = match check_due_shards(destination, server) {
            Ok(()) => TICK,
            Err(_) if server.is_ending() => return,
            Err(error) => {
                tracing::warn!(%error, "full backup failed");
                server.backups.failures.fetch_add(1, Ordering::Relaxed);
                // A backup that fails at its end must not keep the disk busy.
                destination.interval.max(clock::monotonic().saturating_sub(began))
            }
        };
    }
}

/// Returns the last error. One shard's failure does not stop the others.
fn check_due_shards(destination: &Destination, server: &Server) -> Result<()> {
    let round_if_due = |id| {
        let shards = server.backups.shards.lock();
        shards.get(&id).filter(|it| it.check_at.is_some_and(|at| at <= now())).map(|it| it.round)
    };
    let led = LedShard::all(server).into_iter();
    let due: Vec<_> = led.filter_map(|shard| Some((round_if_due(shard.id)?, shard))).collect();
    if due.is_empty() {
        return Ok(());
    }
    let (catalog, mut outcome) = (destination.archive.catalog()?, Ok::<(), Error>(()));
    for (round, shard) in due.iter().filter(|(_, shard)| shard.check().is_ok()) {
        match upkeep(&destination.archive, &catalog, shard, destination.schedule, now()) {
            Ok(full) => {
                let mut shards = server.backups.shards.lock();
                let Some(progress) = shards.get_mut(&shard.id).filter(|it| it.round == *round)
                else {
                    continue;
                };
                let next_full = full.time + destination.schedule.every.as_millis() as u64;
                (progress.has_full, progress.check_at) =
                    (true, Some(next_full.min(now() + CHECK_INTERVAL)));
            }
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}
