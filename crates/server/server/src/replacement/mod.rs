//! Replaces the entire dataset of a running server or cluster, for `REPLICAOF` and for restores.
//!
//! The old data must survive a transfer that fails halfway. Each database therefore has a staging
//! counterpart that no client can select. The new data is loaded there with ordinary commands, so
//! it is replicated and sharded like any other data. A marker (the `mark`) records the current
//! phase:
//!
//! ```text
//!  phase               Preparing ─▶ Staging ───── commit ─────▶ Removing ─▶ Moving ─▶ done
//!  the staged keys     discarded    loaded                                  moved to the databases
//!  the old keys        kept         kept                        removed
//!  clients read        old keys     old keys                    staged      staged or moved keys
//!                          └───────────┴─ any failure ─▶ Discarding ─▶ done
//! ```
//!
//! Clients cannot write until the marker is gone, but they can read throughout. The commit switches
//! their lookups from the old keys to the new ones, whether or not those have been moved yet.
//! `dispatch/replacing.rs` defines which requests must wait instead.
//!
//! # Invariants
//! - The commit is a single durable write of the `mark`. Any failure before it leaves the old data
//!   intact.
//! - After the commit, the `supervisor` completes the replacement without needing the source, even
//!   after a restart or a failover.
//! - Each `step` is idempotent and changes keys only during its own phase. It starts only when no
//!   request uses the view of an earlier phase.

mod loader;
mod mark;
pub(crate) mod step;
pub(crate) mod supervisor;

use std::sync::Arc;
use std::time::Duration;

use aryavarth_connections::session::staging::StagedDataset;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_node::ClusterHandle;
use aryavarth_settings::Switch;
use aryavarth_topology::Database;
use aryavarth_types::catalog::ConflictPolicy;

pub(crate) use self::loader::StagingLoader;
use self::mark::{ReplacementMarker, ReplacementPhase};
use crate::catalog::{Catalog, check_size_for_cluster};
use crate::loading::LoadingState;
use crate::scripting::budget::CatalogBudget;
use crate::scripting::loading_host::NEVER_CANCELLED;
use crate::server::Server;

/// How often the replacement marker is polled.
const TICK: Duration = Duration::from_millis(5);
/// How long to wait after a dataset replacement enters a new phase, so that the other nodes of the
/// cluster can see the change and finish their writes.
pub(crate) const PROPAGATION_DELAY: Duration = Duration::from_secs(1);

const BUSY: CommandError =
    CommandError::text("TRYAGAIN Another replacement of the data is running; nothing was done");
const ENDED: CommandError =
    CommandError::text("ERR The replacement of the data has ended; the old data stays");

/// The reason why the staged data could not be committed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplacementCommitError {
    #[error(
        "MISCONF disk full: the new data needs {missing_bytes} more bytes to replace the old data, which stays"
    )]
    NoRoom { missing_bytes: u64 },
    #[error(transparent)]
    Other(#[from] CommandError),
}

impl From<ReplacementCommitError> for CommandError {
    fn from(error: ReplacementCommitError) -> CommandError {
        match error {
            ReplacementCommitError::NoRoom { .. } => CommandError::new(error.to_string()),
            ReplacementCommitError::Other(error) => error,
        }
    }
}

/// Creates the state of a new replacement, with a random id.
pub(crate) fn new_staged_dataset() -> Arc<StagedDataset> {
    Arc::new(StagedDataset::new(aryavarth_keyspace::random::random()))
}

/// Returns whether any node is currently replacing the dataset.
pub(crate) fn is_replacement_running(
    cluster: Option<&ClusterHandle>,
    loading: &LoadingState,
) -> bool {
    ReplacementMarker::current(cluster, loading)
        .is_some_and(|mark| mark.phase != ReplacementPhase::Discarding)
}

/// Starts a replacement by making clients read-only and emptying the staging databases. If another
/// replacement is running, waits for as long as `keeps_waiting` returns `true`.
///
/// # Errors
/// Fails if the other replacement does not finish in that time, or if the cluster has no quorum.
pub(crate) fn begin(
    server: &Arc<Server>,
    staging: &Arc<StagedDataset>,
    mut keeps_waiting: impl FnMut() -> bool,
) -> CommandResult {
    while ReplacementMarker::current(server.cluster.as_deref(), &server.loading).is_some()
        || !server.loading.try_reserve_staging(staging)
    {
        if !keeps_waiting() || server.data.shutdown_signal().wait_timeout(TICK) {
            staging.end();
            return Err(BUSY);
        }
    }
    prepare(server, staging).inspect_err(|_| staging.end())
}

fn prepare(server: &Arc<Server>, staging: &StagedDataset) -> CommandResult {
    server.data.open_staging_keyspace(Database::FIRST)?;
    let preparing = ReplacementMarker::for_this_node(
        server.cluster.as_deref(),
        staging,
        ReplacementPhase::Preparing,
    );
    mark::compare_and_swap_marker(server, None, Some(&preparing))?;
    // Wait for jobs that started before clients became read-only, because they may still write.
    server.jobs.pending_write_jobs().wait_until_finished();
    await_propagation(&server.data);
    step::run_on_all_shards(server, &preparing)?;
    mark::compare_and_swap_marker(
        server,
        Some(&preparing),
        Some(&ReplacementMarker::for_this_node(
            server.cluster.as_deref(),
            staging,
            ReplacementPhase::Staging,
        )),
    )
}

/// Replaces the old data with the staged data, and blocks until all of it is in place. Calls
/// `heartbeat` regularly while waiting.
///
/// # Errors
/// Returns an error if the commit fails. After an `UNKNOWN` error, it may still have succeeded.
pub(crate) fn commit(
    server: &Arc<Server>,
    staging: &StagedDataset,
    mut heartbeat: impl FnMut(),
) -> Result<(), ReplacementCommitError> {
    let marked = mark_committed(server, staging);
    staging.end();
    marked?;
    tracing::info!("new data complete: replacing the old data");
    if await_end(server, staging, &mut heartbeat) {
        return Ok(());
    }
    Err(CommandError::text("UNKNOWN The server stops; its next start completes the replacement")
        .into())
}

fn mark_committed(
    server: &Arc<Server>,
    staging: &StagedDataset,
) -> Result<(), ReplacementCommitError> {
    if staging.has_ended() {
        return Err(ENDED.into());
    }
    if staging.buffered_bytes() > 0 {
        return Err(CommandError::text("ERR a PART has no ADD; the old data stays").into());
    }
    let old = ReplacementMarker::for_this_node(
        server.cluster.as_deref(),
        staging,
        ReplacementPhase::Staging,
    );
    let catalog = compile(&server.data, staging)?.serialize()?;
    let new = old.with_phase(ReplacementPhase::Removing).with_catalog(&catalog);
    if server.cluster.is_some() {
        check_size_for_cluster(&catalog)?;
    }
    check_room(&server.data, staging)?;
    mark::compare_and_swap_marker(server, Some(&old), Some(&new)).map_err(|error| {
        CommandError::new(format!(
            "UNKNOWN The commit has failed, so the server has all old data or all new data: {error}"
        ))
        .into()
    })
}

/// Checks that the disk has room to rewrite the largest value and to store the change stream
/// records. Clients cannot free any space once the replacement has committed.
fn check_room(data: &Data, staging: &StagedDataset) -> Result<(), ReplacementCommitError> {
    let is_recorded_here = data.change_stream().is_some() && !data.is_sharded();
    let recorded = if is_recorded_here { staging.total_bytes() } else { 0 };
    let needed = staging.max_command_size() + recorded;
    let free = data.disk_space().map_err(CommandError::from)?.free;
    if needed <= free {
        return Ok(());
    }
    Err(ReplacementCommitError::NoRoom { missing_bytes: needed - free })
}

fn compile(data: &Data, staging: &StagedDataset) -> Result<Catalog, CommandError> {
    let budget = CatalogBudget::for_stored(data);
    let mut catalog = Catalog::default();
    for entry in &staging.catalog_entries() {
        match catalog.add(entry, ConflictPolicy::Replace, budget, NEVER_CANCELLED) {
            Err(error) if data.config().snapshot().skip_unreadable == Switch::Yes => {
                tracing::warn!(%error, "skipped a function library or search index");
            }
            outcome => outcome?,
        }
    }
    Ok(catalog)
}

/// Discards the staged data, and blocks until clients can write again.
pub(crate) fn abort(server: &Server, staging: &StagedDataset) {
    staging.end();
    await_end(server, staging, || ());
}

/// Answers clients with `-LOADING` until [`resume_serving_dataset`].
pub(crate) fn suspend_serving_dataset(server: &Server) {
    server.loading.suspend_serving_dataset();
    mark::enforce_current_phase(server);
}

/// Serves clients again, if the data was [withheld](LoadingState::suspend_serving_dataset).
pub(crate) fn resume_serving_dataset(server: &Server) {
    server.loading.resume_serving_dataset();
    mark::enforce_current_phase(server);
}

/// Waits until a standalone server has discarded the data staged by an abandoned load, so that
/// clients can write.
pub(crate) fn wait_until_staging_discarded(server: &Server) {
    let is_staged = |mark: ReplacementMarker| {
        matches!(mark.phase, ReplacementPhase::Preparing | ReplacementPhase::Staging)
    };
    while server.loading.active_staged_dataset().is_none()
        && mark::enforce_current_phase(server).is_some_and(is_staged)
    {
        if server.data.shutdown_signal().wait_timeout(TICK) {
            return;
        }
    }
}

/// Waits until the replacement is over and clients are served normally. Returns `false` if the
/// server shuts down first.
fn await_end(server: &Server, staging: &StagedDataset, mut heartbeat: impl FnMut()) -> bool {
    let is_running = |mark: ReplacementMarker| {
        mark.id == staging.id() && mark.phase != ReplacementPhase::Discarding
    };
    while mark::enforce_current_phase(server).is_some_and(is_running) {
        heartbeat();
        if server.data.shutdown_signal().wait_timeout(TICK) {
            return false;
        }
    }
    true
}

fn await_propagation(data: &Data) {
    if data.cluster().is_some() {
        data.shutdown_signal().wait_timeout(PROPAGATION_DELAY);
    }
}
