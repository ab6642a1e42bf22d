//! The thread that completes a committed dataset replacement, or discards an abandoned one.
//!
//! In a cluster, every node restricts its clients according to the current phase, and the leader of
//! shard 1 drives the steps.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::session::staging::StagedDataset;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_node::ClusterHandle;
use aryavarth_settings::LiveConfig;
use aryavarth_topology::Reachability;

use super::mark::{self, ReplacementMarker, ReplacementPhase};
use super::{TICK, await_propagation, step};
use crate::catalog::Catalog;
use crate::loading::LoadingState;
use crate::proxy::replicated::SHARD;
use crate::server::Server;

/// Polling interval while no replacement is in progress.
const IDLE_TICK: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// If a standalone server was stopped during a dataset replacement, reapplies the restrictions that
/// the replacement imposes on clients. Must be called before clients are served.
///
/// # Errors
/// Fails if the state of that replacement cannot be read.
pub(crate) fn restore_client_restrictions(server: &Server) -> CommandResult {
    if server.cluster.is_none() {
        mark::load_stored_marker(&server.data, &server.loading)?;
    }
    mark::enforce_current_phase(server);
    Ok(())
}

/// Starts the supervisor thread, which runs until the server shuts down.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(crate) fn start(server: &Arc<Server>) -> io::Result<JoinHandle<()>> {
    mark::enforce_current_phase(server);
    let server = Arc::clone(server);
    std::thread::Builder::new().name("aryavarth-replace".to_owned()).spawn(move || {
        let mut last_error = None;
        loop {
            let pause =
                match mark::enforce_current_phase(&server).map(|mark| advance(&server, &mark)) {
                    None => IDLE_TICK,
                    Some(Ok(())) => TICK,
                    Some(Err(error)) => {
                        if last_error.replace(error.to_string()) != last_error {
                            tracing::warn!(%error, "data replacement delayed; retrying");
                        }
                        RETRY_DELAY
                    }
                };
            if server.data.shutdown_signal().wait_timeout(pause) {
                return;
            }
        }
    })
}

/// Completes the current phase and moves to the next, if this node is responsible for doing so.
fn advance(server: &Arc<Server>, mark: &ReplacementMarker) -> CommandResult {
    let next = match mark.phase {
        ReplacementPhase::Preparing | ReplacementPhase::Staging
            if is_abandoned(server.cluster.as_deref(), &server.loading, &server.config, mark) =>
        {
            tracing::warn!("new data incomplete: discarding it and keeping the old data");
            Some(ReplacementPhase::Discarding)
        }
        ReplacementPhase::Preparing | ReplacementPhase::Staging => return Ok(()),
        _ if !runs_steps(server.cluster.as_deref()) => return Ok(()),
        ReplacementPhase::Discarding => step::run_on_all_shards(server, mark).map(|()| None)?,
        ReplacementPhase::Removing => {
            await_propagation(&server.data);
            step::run_on_all_shards(server, mark)?;
            Some(ReplacementPhase::Moving)
        }
        ReplacementPhase::Moving => {
            // The staged keys are about to be moved into the regular databases. First give the
            // followers time to learn that they must look for keys there too.
            await_propagation(&server.data);
            step::run_on_all_shards(server, mark)?;
            server.catalog.apply_change(&server.data, &server.primary, |catalog| {
                mark::check_marker_is_current(server.cluster.as_deref(), &server.loading, mark)?;
                *catalog = Catalog::deserialize(&server.data, &mark.catalog()?)?;
                Ok(())
            })?;
            tracing::info!(seconds = server.loading.elapsed_seconds(), "data replaced");
            None
        }
    };
    mark::compare_and_swap_marker(
        server,
        Some(mark),
        next.map(|phase| mark.with_phase(phase)).as_ref(),
    )
}

fn runs_steps(cluster: Option<&ClusterHandle>) -> bool {
    cluster.is_none_or(|cluster| cluster.shards.get(SHARD).lease().is_some())
}

/// Returns whether the node that is loading the replacement dataset has given up or is unreachable.
/// A false positive is safe, because it only causes the replacement to fail when it is committed.
fn is_abandoned(
    cluster: Option<&ClusterHandle>,
    loading: &LoadingState,
    config: &LiveConfig,
    mark: &ReplacementMarker,
) -> bool {
    if mark.owner == mark::local_node_id(cluster) {
        let claimed = loading.active_staged_dataset().filter(|staging| staging.id() == mark.id);
        return claimed.is_none_or(|staging| end_if_silent(config, &staging));
    }
    let Some(cluster) = cluster.filter(|_| runs_steps(cluster)) else {
        return false;
    };
    let view = cluster.views.latest_view();
    view.client_address(mark.owner).is_none()
        || view.nodes.get(&mark.owner).is_some_and(|it| *it != Reachability::Reachable)
}

/// Aborts a dataset replacement if its client has been idle for `repl-timeout`, because no other
/// client can write while the replacement is in progress. Returns whether the replacement has
/// ended.
fn end_if_silent(config: &LiveConfig, staging: &StagedDataset) -> bool {
    let timeout = config.snapshot().repl_timeout.duration();
    if staging.is_idle_for(timeout, clock::monotonic_now()) {
        tracing::warn!(
            seconds = timeout.as_secs(),
            "restore timed out: its client has been idle for longer than repl-timeout"
        );
        staging.end();
    }
    staging.has_ended()
}
