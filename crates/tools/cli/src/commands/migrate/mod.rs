//! `aryavarth migrate`: moves a running Redis to an Aryavarth server using replication.
//!
//! A migration has two steps. The first checks compatibility and makes the new server (the target)
//! a replica of the old one (the source), while clients keep using the source. The second blocks
//! writes on the source, waits for the target to catch up, and promotes it.
//!
//! ```text
//!  migrate URL      checks ─▶ REPLICAOF ─▶ snapshot ─▶ caught up      clients use the old server
//!  migrate finish   the old server refuses writes ─▶ caught up ─▶ REPLICAOF NO ONE
//! ```
//!
//! The target does the copying and this command only supervises it, so both steps can safely be
//! interrupted and repeated.

mod checks;
mod data_limit;
mod finish;
mod indexes;
mod losses;
mod servers;

use std::time::Duration;

use aryavarth::disk::{Disk, OsDisk};
use aryavarth_client::Info;
use aryavarth_resp::{Command, ErrorKind, cmd};
use serde_json::json;

use self::servers::{MigrationSource, MigrationTarget};
use super::{Context, StoreLocation};
use crate::arguments::{MigrateArgs, MigrateCommand};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Output, pluralize};
use crate::progress::{Progress, Unit};
use crate::remote::CommandAccess;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the target must keep reporting an error before the migration fails. The target retries
/// every second.
const FAILED_AFTER: Duration = Duration::from_secs(3);
/// How long to tolerate errors caused by a leader election on the target. After the election, the
/// target reloads the snapshot automatically.
const ELECTION_GRACE_PERIOD: Duration = Duration::from_secs(60);

pub fn run(arguments: &MigrateArgs, context: &Context, output: &mut Output) -> Result<()> {
    let StoreLocation::Server(endpoint) = context.location() else {
        return Err(Failure::new(Exit::Usage, "name the server that takes over with --to"));
    };
    let mut target = MigrationTarget::connect(endpoint)?;
    if let Some(MigrateCommand::Finish(finish)) = &arguments.command {
        return finish::run(arguments, finish, target, context, output);
    }
    let url = arguments.source.as_deref().unwrap_or_default();
    let mut source =
        MigrationSource::connect(url, arguments.master_name.as_deref(), context, output)?;
    let is_up = |info: Info| info.get("master_link_status") == Some("up");
    let is_following =
        target.replicates_from(&source) && target.replication_info()?.is_some_and(is_up);
    if arguments.check || !is_following {
        let keys = checks::run(&mut source, &mut target, arguments, output.style())?;
        let text = format!("{}: {} can be taken over", source.name(), pluralize(keys, "key"));
        output.print_result(&json!({"step": "checked", "keys": keys}), &text)?;
        output.flush()?;
    }
    if arguments.check {
        return Ok(());
    }
    if arguments.allow_loss {
        target.send_to_all_nodes(&skip_unreadable("yes"))?;
    }
    follow(&source, &mut target)?;
    await_snapshot(&mut target)?;
    let lag = await_catching_up(&mut source, &mut target)?;
    data_limit::check_within_maxmemory(&mut target, arguments)?;
    indexes::wait_for_index_builds(&source, &mut target, output.style())?;
    let finish = endpoint.command_line().append_unquoted("migrate finish");
    let text = format!(
        "{} has caught up with {}, and follows it. Clients can read from both.\n\
         Next, when the application is ready to change its address: {finish}",
        target.link.name(),
        source.name()
    );
    output.print_result(&json!({"step": "following", "lag_bytes": lag}), &text)
}

/// Builds the `CONFIG SET` command that controls whether the target skips data it cannot store.
fn skip_unreadable(value: &str) -> Command {
    cmd("CONFIG").arg("SET").arg("skip-unreadable").arg(value)
}

/// Makes the target a replica of the source.
fn follow(source: &MigrationSource, target: &mut MigrationTarget) -> Result<()> {
    let endpoint = &source.endpoint;
    let login = endpoint.login.as_ref();
    let settings = cmd("CONFIG")
        .arg("SET")
        .arg("masteruser")
        .arg(login.and_then(|login| login.user.as_deref()).unwrap_or_default())
        .arg("masterauth")
        .arg(login.map_or(&[][..], |login| &login.password))
        // Priority 0 prevents the source's Sentinels from promoting the target.
        .arg("replica-priority")
        .arg("0")
        .arg("tls-replication")
        .arg(if endpoint.tls.is_some() { "yes" } else { "no" });
    // Configure every node, because any of them may end up replicating from the source.
    target.send_to_all_nodes(&settings)?;
    let address = &source.named;
    let replica_of = cmd("REPLICAOF").arg(&address.host).number_arg(address.port.into());
    target.link.query(&replica_of, CommandAccess::Writes).map(drop)
}

/// Waits until the target has loaded the source's snapshot, and returns its `INFO replication`.
fn await_snapshot(target: &mut MigrationTarget) -> Result<Info> {
    let mut progress = Progress::new("loading", Unit::Bytes);
    let clock = OsDisk::new();
    let mut failing_since = None;
    loop {
        let now = clock.monotonic();
        let mut failing_for = || now.saturating_sub(*failing_since.get_or_insert(now));
        let Some(info) = target.replication_info()? else {
            // Allow a grace period in a cluster, where `REPLICAOF` takes time to reach every node.
            if target.mode.is_none() || failing_for() >= FAILED_AFTER {
                return Err(target.not_replicating_error());
            }
            std::thread::sleep(POLL_INTERVAL);
            continue;
        };
        if info.get("master_link_status") == Some("up") {
            return Ok(info);
        }
        if let Some(read) = info.numeric_field("master_sync_read_bytes") {
            progress
                .update(read, info.numeric_field("master_sync_total_bytes").filter(|it| *it > 0));
            failing_since = None;
        } else if should_give_up(info.get("aryavarth_source_error"), failing_for()) {
            return Err(target.link_down_error(&info));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns whether the migration should be aborted because the target keeps reporting `error`.
/// `failing_for` is the time since the target last made progress.
fn should_give_up(error: Option<&str>, failing_for: Duration) -> bool {
    let timeout = |error: &str| match ErrorKind::from_error_text(error) {
        ErrorKind::TryAgain => ELECTION_GRACE_PERIOD,
        _ => FAILED_AFTER,
    };
    error.is_some_and(|error| failing_for >= timeout(error))
}

/// Waits until the target has applied everything that the source had at the previous poll. Returns
/// the remaining replication lag in bytes.
fn await_catching_up(source: &mut MigrationSource, target: &mut MigrationTarget) -> Result<u64> {
    let mut progress = Progress::new("catching up", Unit::Bytes);
    let mut wanted = source.replication_positions()?;
    let mut most = 0;
    loop {
        std::thread::sleep(POLL_INTERVAL);
        // Wait for the snapshot on every poll, because a leader election makes the target load a
        // new one.
        let info = await_snapshot(target)?;
        let missing = target.lag(&info, &wanted)?;
        let newest = source.replication_positions()?;
        let lag = target.lag(&info, &newest)?;
        if missing == 0 {
            return Ok(lag);
        }
        most = lag.max(most);
        progress.update(most - lag, Some(most));
        wanted = newest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_tolerates_an_election_but_not_a_rejection() {
        let election = Some("TRYAGAIN Leadership changed; some keys may remain");
        assert!(!should_give_up(election, FAILED_AFTER));
        assert!(should_give_up(election, ELECTION_GRACE_PERIOD));
        assert!(should_give_up(Some("WRONGPASS invalid username-password pair"), FAILED_AFTER));
        assert!(!should_give_up(None, ELECTION_GRACE_PERIOD));
    }
}
