//! The thread that uploads the change logs of the shards that this server leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_backup::{Archive, Error, LogShipper, LogShippingOutcome, LogWriterId, Result};
use aryavarth_base::clock;
use aryavarth_node::{ClusterHandle, ServingStatus};
use aryavarth_topology::{ShardId, log_group};

use super::led_shard::ShardBackupSource;
use super::{BackupDestination, TICK, history, now};
use crate::backup::state::{BackupProgress, ShardProgress};
use crate::server::Server;

/// A shard's log shipping state, valid for one leadership term and one backup history.
#[derive(Default)]
struct Shipping {
    term: Option<Term>,
    history: Option<String>,
    /// This process's writer identity and initial generation, set on the first upload attempt.
    writer: Option<LogWriterId>,
    /// The open backup log, or `None` before the first upload and after a failure.
    log: Option<LogShipper>,
    /// The monotonic time at which the next upload is due.
    due: Duration,
    /// A shortened interval between uploads, which doubles until it reaches the regular one.
    short_interval: Option<Duration>,
    is_failing: bool,
}

/// The change log upload state of every shard that this server has led.
#[derive(Default)]
pub(super) struct LogUploadScheduler {
    shards: BTreeMap<ShardId, Shipping>,
    round: u64,
}

impl LogUploadScheduler {
    /// Schedules the next upload of a shard's change log to run immediately.
    pub fn schedule_upload_now(&mut self, shard: ShardId) {
        self.shards.entry(shard).or_default().due = Duration::ZERO;
    }

    /// Uploads the change log of each shard that is due. A failure is recorded in that shard's
    /// backup progress.
    pub fn upload_due_logs(&mut self, destination: &BackupDestination, server: &Server) {
        for shard in ShardBackupSource::for_leader_shards(server) {
            let shipping = self.shards.entry(shard.id).or_default();
            if (shipping.term, &shipping.history) != (shard.term, &shard.history) {
                let history = shard.history.clone();
                *shipping = Shipping { term: shard.term, history, ..Shipping::default() };
            }
            if server.backups.take_upload_request(shard.id) {
                shipping.due = Duration::ZERO;
                // In a cluster, this log must also reach the full backups of the other shards,
                // which may be taken slightly later and by other nodes.
                shipping.short_interval = server.cluster.is_some().then_some(TICK);
            }
            if clock::monotonic_now() >= shipping.due {
                let short = shipping.short_interval.filter(|it| *it < destination.interval);
                shipping.short_interval = short.map(|it| it * 2);
                shipping.due = clock::monotonic_now() + short.unwrap_or(destination.interval);
                self.round += 1;
                shipping.run_round(&destination.archive, &shard, self.round);
            }
        }
    }
}

/// Uploads change logs until a shutdown is requested, and returns the state needed for the final
/// upload.
pub(super) fn run_upload_loop(
    destination: &BackupDestination,
    server: &Server,
) -> LogUploadScheduler {
    let mut logs = LogUploadScheduler::default();
    let mut known_catalog = None;
    while !server.data.shutdown_signal().wait_timeout(TICK) {
        forget_lost_shards(&server.backups, server.cluster.as_deref());
        // Upload immediately when the catalog changes. In the backup, a change to the function
        // libraries gets the timestamp of the upload that contains it.
        let catalog = server.catalog.current_catalog(&server.data).ok();
        if catalog.as_ref().map(Arc::as_ptr) != known_catalog.as_ref().map(Arc::as_ptr) {
            logs.schedule_upload_now(ShardId(1));
        }
        known_catalog = catalog;
        logs.upload_due_logs(destination, server);
        if let Some(member) = server.cluster.as_deref().and_then(|cluster| cluster.member()) {
            member.report_backup_problem(server.backups.health_warning(&server.config.snapshot()));
        }
    }
    logs
}

/// Drops the backup progress of shards that other nodes now lead. The progress of a shard without a
/// leader is kept, so that the reported backup age still reflects that shard.
fn forget_lost_shards(backups: &BackupProgress, cluster: Option<&ClusterHandle>) {
    let Some(cluster) = cluster else { return };
    let is_kept = |id| {
        matches!(
            cluster.shards.get(id).serving_status(),
            ServingStatus::Leads(_) | ServingStatus::Unsure
        )
    };
    backups.shards.lock().retain(|id, _| is_kept(*id));
}

impl Shipping {
    /// Writes the new changes, and updates the shard's progress. Logs only the first of consecutive
    /// failures.
    fn run_round(&mut self, root: &Archive, shard: &ShardBackupSource<'_>, round: u64) {
        let backups = &shard.server.backups;
        backups.shards.lock().entry(shard.id).or_insert_with(|| ShardProgress::starting_at(now()));
        let continues = self.log.is_some();
        let shipped = self.ship_or_leave_history(root, shard);
        match (&shipped, std::mem::replace(&mut self.is_failing, shipped.is_err())) {
            (Err(error), false) => {
                log_group!(WARN, shard.id, %error, "backup of the log failed")
            }
            (Ok(_), true) => log_group!(INFO, shard.id, "backup of the log continues"),
            _ => {}
        }
        backups.failures.fetch_add(shipped.is_err().into(), Ordering::Relaxed);
        let mut shards = backups.shards.lock();
        let Some(progress) = shards.get_mut(&shard.id) else { return };
        progress.error = shipped.as_ref().err().map(Error::to_string);
        if progress.history != shard.history || matches!(shipped, Ok(None)) {
            (progress.history, progress.check_at) = (shard.history.clone(), None);
        }
        let shipped = shipped.ok().flatten();
        match shipped {
            Some(LogShippingOutcome { until, needs_full: false })
                if continues && progress.check_at.is_some() =>
            {
                progress.safe_until = if progress.has_full { until } else { progress.safe_until };
            }
            // Schedule another check of the full backups even if the upload failed. The bucket may
            // be full, and that check can free space by removing old objects.
            _ => (progress.has_full, progress.round) = (false, round),
        }
        if progress.round == round && (shipped.is_some() || progress.check_at.is_some()) {
            progress.check_at = Some(0);
        }
    }

    /// Uploads the shard's new changes. If the backup history is missing or has diverged, starts a
    /// new one and returns `None`.
    fn ship_or_leave_history(
        &mut self,
        root: &Archive,
        shard: &ShardBackupSource<'_>,
    ) -> Result<Option<LogShippingOutcome>> {
        // This check reads the backup history ID again and reports any error, so that an earlier
        // failed read is not mistaken for a missing ID.
        shard.check_still_leader()?;
        if let Some(id) = &shard.history {
            match self.ship(&root.scoped_to_history(id), shard, id) {
                Err(error @ Error::Diverged(_)) => {
                    // Confirm that this node is still the leader before starting a new history. To
                    // a deposed leader, the uploads of its successor look like a diverged backup.
                    shard.check_still_leader()?;
                    tracing::warn!(old = id, %error, "backups continue in a new history");
                }
                shipped => return shipped.map(Some),
            }
        }
        history::start_new_history(shard.server, shard.history.as_deref()).map(|()| None)
    }

    fn ship(
        &mut self,
        archive: &Archive,
        shard: &ShardBackupSource<'_>,
        id: &str,
    ) -> Result<LogShippingOutcome> {
        let log = self.log.take();
        let number = shard.id.0;
        let generation = match shard.term {
            Some(term) => term.0,
            None => history::next_generation(&shard.server.data)?,
        };
        let first =
            *self.writer.get_or_insert(LogWriterId { generation, process: fastrand::u64(..) });
        archive.check_no_competing_writer(number, first)?;
        let is_new = log.is_none();
        let mut log = log.map_or_else(|| LogShipper::resume(archive, number), Ok)?;
        let shipped = log.upload_changes(archive, shard)?;
        if shard.term.is_none() {
            history::save_history_id(&shard.server.data, id, generation)?;
        }
        if shard.term.is_none() || is_new {
            archive.set_writer(number, LogWriterId { generation, ..first })?;
        }
        if is_new {
            log_group!(INFO, shard.id, history = id, "backup of the log started");
        }
        self.log = Some(log);
        Ok(shipped)
    }
}
