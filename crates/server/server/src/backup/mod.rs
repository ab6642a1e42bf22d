//! Continuous backups to object storage.
//!
//! A backup consists of periodic full snapshots plus a log of the changes in between. To restore
//! the data to a point in time, the log is replayed on top of an earlier full backup. The leader of
//! each shard writes both the full backups and the log, using the object layout defined by the
//! backup crate.
//!
//! ```text
//!  thread             work                             when
//!  aryavarth-backup   uploads the change log           three times per `backup-lag` interval
//!  aryavarth-full     uploads a full backup and        on schedule, or after a gap in the log
//!                     deletes obsolete objects
//! ```
//!
//! The work is split across two threads so that a long full backup does not delay log shipping.
//! Clients never wait for either thread. The `shard_dump` module serves `aryavarth backup`, which
//! writes the same format.

mod final_round;
mod history;
mod led_shard;
pub(crate) mod shard_dump;
mod shipping;
pub(crate) mod state;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use aryavarth_backup::{Archive, BackupHistory, BackupSchedule, Error, Result, maintain_backups};
use aryavarth_base::clock;
use aryavarth_object_storage::ObjectStorage;
use aryavarth_settings::{Config, LiveConfig, is_url};

use self::led_shard::ShardBackupSource;
use self::shipping::{LogUploadScheduler, run_upload_loop};
use crate::memory_budget::script_memory_limit;
use crate::server::Server;

/// The settings that are stored with a backup. A restore must use the same values, or it might
/// reject some of the backup's keys.
pub(crate) const RESTORE_SETTINGS: [&str; 3] =
    ["databases", "max-key-length", "script-memory-limit"];
/// Interval at which the backup threads poll for new work.
const TICK: Duration = Duration::from_millis(100);
/// How long the backup threads may delay a shutdown. The same limit then applies to each storage
/// request of the final upload.
const GRACE: Duration = Duration::from_secs(5);
/// Maximum time between two checks of a shard's full backups, in milliseconds.
const CHECK_INTERVAL: u64 = 3_600_000;

/// The object storage location and schedule for this server's backups.
pub(crate) struct BackupDestination {
    archive: Archive,
    server: Arc<OnceLock<Weak<Server>>>,
    is_final_round: Arc<AtomicBool>,
    /// Interval between uploads of a shard's change log.
    interval: Duration,
    schedule: BackupSchedule,
}

impl BackupDestination {
    /// Opens the destination named by `backup-to`, or returns `None` if it is not set. No request
    /// is sent, so the server can start even if the storage is unreachable.
    pub fn open(config: &Config) -> Result<Option<BackupDestination>> {
        let Some(location) = config.backup_to.reveal() else { return Ok(None) };
        let server = Arc::<OnceLock<Weak<Server>>>::default();
        let known = Arc::clone(&server);
        let ending_since = OnceLock::new();
        let is_final_round = Arc::new(AtomicBool::new(false));
        let is_final = Arc::clone(&is_final_round);
        let is_cancelled = move |waited: Duration| {
            if is_final.load(Ordering::Relaxed) {
                return waited >= GRACE;
            }
            known
                .get()
                .and_then(Weak::upgrade)
                .is_some_and(|server| server.data.shutdown_signal().is_requested())
                && clock::monotonic_now() >= *ending_since.get_or_init(clock::monotonic_now) + GRACE
        };
        let storage = if is_url(location) {
            ObjectStorage::open(location, is_cancelled)?
        } else {
            ObjectStorage::open_directory(location.into(), is_cancelled)?
        };
        Ok(Some(BackupDestination {
            archive: Archive::new(storage),
            server,
            is_final_round,
            interval: config.backup_lag.0 / 3,
            schedule: BackupSchedule { every: config.backup_every.0, keep: config.backup_keep.0 },
        }))
    }

    /// Starts the two backup threads, which exit when the server shuts down.
    pub fn start(self, server: &Arc<Server>) -> std::io::Result<BackupThreads> {
        self.server.get_or_init(|| Arc::downgrade(server));
        let destination = server.backups.destination.get_or_init(|| Arc::new(self));
        Ok(BackupThreads {
            logs: destination.spawn("aryavarth-backup", server, run_upload_loop)?,
            fulls: destination.spawn("aryavarth-full", server, write_fulls)?,
            destination: Arc::clone(destination),
        })
    }

    fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        name: &str,
        server: &Arc<Server>,
        run: fn(&BackupDestination, &Server) -> T,
    ) -> std::io::Result<JoinHandle<T>> {
        let destination = Arc::clone(self);
        let server = Arc::clone(server);
        Builder::new().name(name.to_owned()).spawn(move || run(&destination, &server))
    }

    /// Returns the ID of this store's backup history and all histories at the destination. Blocks
    /// on object storage requests.
    pub fn histories(&self) -> Result<(Option<String>, Vec<BackupHistory>)> {
        let server = self.server.get().and_then(Weak::upgrade);
        let own = server.map(|server| history::current_history_id(&server)).transpose()?.flatten();
        Ok((own, self.archive.histories()?))
    }
}

/// The threads that write the backups of a running server.
pub(crate) struct BackupThreads {
    destination: Arc<BackupDestination>,
    logs: JoinHandle<LogUploadScheduler>,
    fulls: JoinHandle<()>,
}

impl BackupThreads {
    /// Waits for the backup threads to exit, and then uploads the remaining changes (see
    /// [`final_round`]). Must be called after the last reply to a client, and before the committer
    /// stops.
    ///
    /// # Errors
    /// Fails if a standalone server's backup may be missing acknowledged writes.
    pub fn finish(self, server: &Server) -> Result<()> {
        self.fulls.join().expect("the thread does not panic");
        let logs = self.logs.join().expect("the thread does not panic");
        if server.cluster.is_some() {
            warn_of_pending_changes();
            return Ok(());
        }
        // During the initial data load, no write has been acknowledged yet.
        if server.loading.is_active() && !server.loading.is_replacing() {
            return Ok(());
        }
        self.destination.is_final_round.store(true, Ordering::Relaxed);
        final_round::finish_backup(&self.destination, server, logs)
            .inspect_err(|error| tracing::error!(%error, "final backup failed"))
    }
}

/// Reports that a stopping cluster node leaves the most recent changes to the next leaders.
///
/// The node cannot complete the backup itself, because an upload needs both the leadership and a
/// quorum, and other nodes may accept more writes. It cannot fail either, because it does not know
/// whether this is a rolling restart or the whole cluster is stopping.
fn warn_of_pending_changes() {
    tracing::warn!(
        "the backup may lack the last writes until a leader uploads them: if you are stopping all \
         nodes, keep their data directories unless `aryavarth backups URL` shows a restorable time \
         after your last write"
    );
}

fn now() -> u64 {
    clock::unix_millis()
}

/// Formats the current values of [`RESTORE_SETTINGS`], with one `name value` pair per line.
pub(crate) fn format_restore_settings(config: &LiveConfig) -> String {
    let for_scripts = script_memory_limit(config) as u64;
    let config = config.snapshot();
    let values = [u64::from(config.databases), config.max_key_length.0, for_scripts];
    RESTORE_SETTINGS.iter().zip(values).map(|(name, value)| format!("{name} {value}\n")).collect()
}

fn write_fulls(destination: &BackupDestination, server: &Server) {
    let mut pause = TICK;
    while !server.data.shutdown_signal().wait_timeout(pause) {
        let began = clock::monotonic_now();
        let outcome = check_due_shards(destination, server);
        *server.backups.full_error.lock() = outcome.as_ref().err().map(Error::to_string);
        pause = match outcome {
            Ok(()) => TICK,
            Err(_) if server.data.shutdown_signal().is_requested() => return,
            Err(error) => {
                tracing::warn!(%error, "full backup failed");
                server.backups.failures.fetch_add(1, Ordering::Relaxed);
                // Back off for at least as long as the attempt took, so that a backup that
                // repeatedly fails near its end cannot saturate the disk.
                destination.interval.max(clock::monotonic_now().saturating_sub(began))
            }
        };
    }
}

/// Runs full backup maintenance for each shard that is due. A failure in one shard does not stop
/// the others, and the last error is returned.
fn check_due_shards(destination: &BackupDestination, server: &Server) -> Result<()> {
    let round_if_due = |shard: &ShardBackupSource<'_>| {
        let shards = server.backups.shards.lock();
        let progress = shards.get(&shard.id).filter(|it| it.history == shard.history)?;
        progress.check_at.filter(|at| *at <= now()).map(|_| progress.round)
    };
    let led = ShardBackupSource::for_leader_shards(server).into_iter();
    let due: Vec<_> = led.filter_map(|shard| Some((round_if_due(&shard)?, shard))).collect();
    let Some(history) = due.first().and_then(|(_, shard)| shard.history.as_ref()) else {
        return Ok(());
    };
    let archive = destination.archive.scoped_to_history(history);
    let catalog = archive.load_catalog()?;
    let mut outcome = Ok::<(), Error>(());
    for (round, shard) in due.iter().filter(|(_, shard)| shard.check_still_leader().is_ok()) {
        match maintain_backups(&archive, &catalog, shard, destination.schedule, now()) {
            Ok(full) => {
                let mut shards = server.backups.shards.lock();
                let Some(progress) = shards.get_mut(&shard.id).filter(|it| it.round == *round)
                else {
                    continue;
                };
                let is_new = catalog.fulls.iter().all(|it| it.attempt != full.attempt);
                progress.needs_upload |= is_new && !progress.has_full;
                let next_full = full.time + destination.schedule.every.as_millis() as u64;
                (progress.has_full, progress.check_at) =
                    (true, Some(next_full.min(now() + CHECK_INTERVAL)));
            }
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}
