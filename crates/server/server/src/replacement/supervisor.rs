//! The thread that completes a committed dataset replacement, or discards an abandoned one.
//!
//! In a cluster, every node restricts its clients according to the current phase, and the leader of
//! shard 1 drives the steps.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::session::staging::Staging;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_node::Clustered;
use aryavarth_settings::LiveConfig;
use aryavarth_topology::Reachability;

use super::mark::{self, Mark, Phase};
use super::{TICK, await_propagation, step};
use crate::catalog::Catalog;
use crate::loading::Loading;
use crate::proxy::replicated::SHARD;
use crate::server::Server;

/// Polling interval while no replacement is in progress.
const IDLE_TICK: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Restores the client restrictions if a standalone server was stopped during a replacement. Must
/// be called before clients are served.
///
/// # Errors
/// Fails if the state of that replacement cannot be read.
pub(crate) fn resume(server: &Server) -> CommandResult {
    if server.cluster.is_none() {
        mark::read_stored(&server.data, &server.loading)?;
    }
    mark::observe(server);
    Ok(())
}

/// Starts the supervisor thread, which runs until the server shuts down.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(crate) fn start(server: &Arc<Server>) -> io::Result<JoinHandle<()>> {
    mark::observe(server);
    let server = Arc::clone(server);
    std::thread::Builder::new().name("aryavarth-replace".to_owned()).spawn(move || {
        let mut last_error = None;
        loop {
            let pause = match mark::observe(&server).map(|mark| advance(&server, &mark)) {
                None => IDLE_TICK,
                Some(Ok(())) => TICK,
                Some(Err(error)) => {
                    if last_error.replace(error.to_string()) != last_error {
                        tracing::warn!(%error, "data replacement delayed; retrying");
                    }
                    RETRY_DELAY
                }
            };
            if server.data.shutdown().is_requested_within(pause) {
                return;
            }
        }
    })
}

/// Completes the current phase and moves to the next, if this node is responsible for doing so.
fn advance(server: &Arc<Server>, mark: &Mark) -> CommandResult {
    let next = match mark.phase {
        Phase::Preparing | Phase::Staging
            if is_abandoned(server.cluster.as_deref(), &server.loading, &server.config, mark) =>
        {
            tracing::warn!("new data incomplete: discarding it and keeping the old data");
            Some(Phase::Discarding)
        }
        Phase::Preparing | Phase::Staging => return Ok(()),
        _ if !runs_steps(server.cluster.as_deref()) => return Ok(()),
        Phase::Discarding => step::run_everywhere(server, mark).map(|()| None)?,
        Phase::Removing => {
            await_propagation(&server.data);
            step::run_everywhere(server, mark)?;
            Some(Phase::Moving)
        }
        Phase::Moving => {
            // Give followers time to start looking in the regular databases before the first keys
            // are moved there.
            await_propagation(&server.data);
            step::run_everywhere(server, mark)?;
            server.catalog.change(&server.data, &server.primary, |catalog| {
                mark::confirm(server.cluster.as_deref(), &server.loading, mark)?;
                *catalog = Catalog::of_stored(&server.config, &mark.catalog()?)?;
                Ok(())
            })?;
            tracing::info!(seconds = server.loading.seconds(), "data replaced");
            None
        }
    };
    mark::replace(server, Some(mark), next.map(|phase| mark.in_phase(phase)).as_ref())
}

fn runs_steps(cluster: Option<&Clustered>) -> bool {
    cluster.is_none_or(|cluster| cluster.shards.of(SHARD).lease().is_some())
}

/// Returns whether the owner has abandoned the replacement or is unreachable. A false positive is
/// safe, because it only makes the commit fail.
fn is_abandoned(
    cluster: Option<&Clustered>,
    loading: &Loading,
    config: &LiveConfig,
    mark: &Mark,
) -> bool {
    if mark.owner == mark::this_node(cluster) {
        let claimed = loading.claimed().filter(|staging| staging.id() == mark.id);
        return claimed.is_none_or(|staging| end_if_silent(config, &staging));
    }
    let Some(cluster) = cluster.filter(|_| runs_steps(cluster)) else {
        return false;
    };
    let view = cluster.views.newest();
    view.client_address(mark.owner).is_none()
        || view.nodes.get(&mark.owner).is_some_and(|it| *it != Reachability::Reachable)
}

/// Aborts a replacement whose client has been idle for `repl-timeout`, because it keeps all other
/// clients read-only. Returns whether the replacement has ended.
fn end_if_silent(config: &LiveConfig, staging: &Staging) -> bool {
    let timeout = config.current().repl_timeout.duration();
    if staging.is_idle_for(timeout, clock::monotonic()) {
        tracing::warn!(
            seconds = timeout.as_secs(),
            "restore timed out: its client has been idle for longer than repl-timeout"
        );
        staging.end();
    }
    staging.has_ended()
}
