//! `aryavarth migrate finish`: cuts over to the new server without losing any acknowledged write.
//!
//! The old server is made to reject writes by setting `min-replicas-to-write` impossibly high. Once
//! the new server has applied the rest of the replication stream, it stops replicating and becomes
//! writable.
//!
//! # Invariants
//! - The old server rejects writes before the new one accepts any.
//! - If the new server fails to catch up, or the user interrupts the command, the old server is
//!   made writable again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::disk::{Disk, OsDisk};
use aryavarth_resp::{Value, cmd};
use aryavarth_topology::Mode;
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::data_limit;
use super::servers::{Master, MigrationSource, MigrationTarget, get_numeric_setting};
use crate::arguments::{FinishMigrationArgs, MigrateArgs};
use crate::commands::Context;
use crate::exit::Exit;
use crate::failure::{Failure, Result, warn};
use crate::output::Output;
use crate::remote::{CommandAccess, ServerConnection, ServerKind};

/// Limit on the wait for the final writes, during which neither server is writable.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// With `--writers-stopped`, the source must receive no writes for this long to confirm that the
/// writers have really stopped.
const QUIET: Duration = Duration::from_secs(1);

/// The setting that makes Redis reject writes while it has too few replicas.
const REQUIRED_REPLICAS: &str = "min-replicas-to-write";
/// The setting for the maximum replica lag. If it is 0, `min-replicas-to-write` has no effect.
const MAX_LAG: &str = "min-replicas-max-lag";

/// The values of `min-replicas-to-write` and `min-replicas-max-lag`, which together can make a
/// server reject writes.
#[derive(Clone, Copy)]
struct ReplicaRequirement {
    replicas: u64,
    /// Maximum lag, in seconds, at which a replica still counts toward the required number of
    /// replicas.
    max_lag: u64,
}

impl ReplicaRequirement {
    /// Requires more replicas than any real Redis has, which blocks all writes.
    const IMPOSSIBLE: ReplicaRequirement = ReplicaRequirement { replicas: 9999, max_lag: 10 };

    /// Reads how many replicas the server currently requires to accept writes, and their maximum
    /// lag. Returns `None` if the server does not expose its settings.
    fn of(link: &mut ServerConnection) -> Result<Option<ReplicaRequirement>> {
        let settings =
            get_numeric_setting(link, REQUIRED_REPLICAS)?.zip(get_numeric_setting(link, MAX_LAG)?);
        Ok(settings.map(|(replicas, max_lag)| ReplicaRequirement { replicas, max_lag }))
    }

    fn apply(self, link: &mut ServerConnection) -> Result<()> {
        // Send one `CONFIG SET` per setting, because Redis before version 7 does not accept several
        // at once.
        for (name, value) in [(REQUIRED_REPLICAS, self.replicas), (MAX_LAG, self.max_lag)] {
            let set = cmd("CONFIG").arg("SET").arg(name).number_arg(value);
            if let Value::Error(_) = link.try_query(&set, CommandAccess::Writes)? {
                return Err(cannot_stop_writes(link));
            }
        }
        Ok(())
    }
}

pub(super) fn run(
    migrate: &MigrateArgs,
    arguments: &FinishMigrationArgs,
    mut target: MigrationTarget,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let mut source = connect_source(arguments, &mut target, context, output)?;
    check_writable(&mut target)?;
    // Compare the ACL users again, because some may have been created since the preflight checks.
    if let Some(users) =
        super::losses::describe_missing_users(&mut source, &mut target, output.style())?
    {
        warn(output.style(), Exit::Input, &format!("the new server lacks {users}"));
    }
    super::await_catching_up(&mut source, &mut target)?;
    let has_indexes =
        super::indexes::wait_for_index_builds(&source, &mut target, output.style())? > 0;
    data_limit::check_within_maxmemory(&mut target, migrate)?;
    if arguments.writers_stopped {
        check_quiet(&mut source)?;
    }
    let clock = OsDisk::new();
    let begun = clock.monotonic();
    if arguments.writers_stopped {
        await_last_writes(&mut source, &mut target, &AtomicBool::new(false))?;
        data_limit::check_within_maxmemory(&mut target, migrate)?;
        end_following(&mut target)?;
    } else {
        cut_over(&mut source, &mut target, migrate, output)?;
    }
    target.await_promotion()?;
    let pause = clock.monotonic().saturating_sub(begun).as_millis() as u64;
    // Reset `skip-unreadable`, because `--allow-loss` applies to one migration only. A failure is
    // just a warning, since the migration is already complete.
    if target.send_to_all_nodes(&super::skip_unreadable("no")).is_err() {
        warn(output.style(), Exit::OutcomeUnknown, "skip-unreadable may still be set on a node");
    }
    if target.mode == Some(Mode::Replicated) {
        // Remove the old server's credentials, which the nodes would otherwise keep even across
        // restarts.
        let forget = cmd("CONFIG").arg("CLUSTER-UNSET").arg("masteruser").arg("masterauth");
        if target.link.query(&forget, CommandAccess::Writes).is_err() {
            warn(output.style(), Exit::OutcomeUnknown, "masterauth may still be set");
        }
    }
    if matches!(get_numeric_setting(&mut target.link, "replica-priority"), Ok(Some(0))) {
        let promotable = cmd("CONFIG").arg("SET").arg("replica-priority").number_arg(100);
        if target.send_to_all_nodes(&promotable).is_err() {
            warn(output.style(), Exit::OutcomeUnknown, "replica-priority may still be 0");
        }
    }
    let old = source.name();
    let new = target.link.name();
    let mut text =
        format!("{new} has all writes, and accepts new ones after a pause of {pause} ms.");
    if !arguments.writers_stopped {
        text +=
            &format!("\n{old} refuses writes until it restarts, because of {REQUIRED_REPLICAS}.");
    }
    text += &format!(
        "\nNext: change the address in the application to {new}. For a way back, make the old server \
         a replica of it (REPLICAOF)."
    );
    if has_indexes && ServerKind::from_info(&source.masters[0].info) == ServerKind::Redis {
        text += " That drops its search indexes: create them again before clients return to it.";
    }
    output.print_result(&json!({"step": "finished", "pause_ms": pause}), &text)
}

fn connect_source(
    arguments: &FinishMigrationArgs,
    target: &mut MigrationTarget,
    context: &Context,
    output: &Output,
) -> Result<MigrationSource> {
    let followed = target.first_master()?;
    let url = arguments.source.clone().unwrap_or_else(|| match followed.host.contains(':') {
        true => format!("[{}]:{}", followed.host, followed.port),
        false => format!("{}:{}", followed.host, followed.port),
    });
    let name = target.followed.as_ref().and_then(|named| named.host.rsplit_once('@'));
    MigrationSource::connect(&url, name.map(|(name, _)| name), context, output)
}

/// Fails if `min-replicas-to-write` would make the target reject writes after the cutover, as can
/// happen after an earlier migration in the opposite direction.
fn check_writable(target: &mut MigrationTarget) -> Result<()> {
    let replicas =
        target.replication_info()?.and_then(|it| it.numeric_field("connected_slaves")).unwrap_or(0);
    match ReplicaRequirement::of(&mut target.link)? {
        Some(required) if required.max_lag > 0 && required.replicas > replicas => {
            let text =
                format!("{} has fewer replicas than {REQUIRED_REPLICAS}", target.link.name());
            Err(Failure::new(Exit::Refused, text)
                .with_hint_if_exit_code(Exit::Refused, "lower that setting"))
        }
        _ => Ok(()),
    }
}

/// Fails if clients are still writing to the source. Key expirations do not count as writes.
fn check_quiet(source: &mut MigrationSource) -> Result<()> {
    let of_master = |master: &mut Master| {
        Ok(master.link.info("persistence")?.numeric_field("rdb_changes_since_last_save"))
    };
    let mut changes = || source.masters.iter_mut().map(of_master).collect::<Result<Vec<_>>>();
    let before = changes()?;
    std::thread::sleep(QUIET);
    if changes()? == before {
        return Ok(());
    }
    let text = format!("{} still gets writes", source.name());
    Err(Failure::new(Exit::Refused, text)
        .with_hint_if_exit_code(Exit::Refused, "CLIENT LIST shows its clients"))
}

/// Stops replication with `REPLICAOF KEEP DATA`. Unlike `NO ONE`, this is rejected if the target
/// has just started loading a new snapshot or would load one at its next startup.
fn end_following(target: &mut MigrationTarget) -> Result<()> {
    target.link.query(&cmd("REPLICAOF").arg("KEEP").arg("DATA"), CommandAccess::Writes).map(drop)
}

/// Blocks writes on the source, waits for the last ones to replicate, and promotes the target. On
/// failure, the source is unblocked only if the target is known not to accept writes.
fn cut_over(
    source: &mut MigrationSource,
    target: &mut MigrationTarget,
    migrate: &MigrateArgs,
    output: &Output,
) -> Result<()> {
    let mut before = Vec::new();
    for Master { link, .. } in &mut source.masters {
        let required = ReplicaRequirement::of(link)?.ok_or_else(|| cannot_stop_writes(link))?;
        // If `min-replicas-to-write` already has the value that blocks all writes, an earlier
        // migration was killed and left it behind. That value must not be restored afterwards.
        let is_own = required.replicas != ReplicaRequirement::IMPOSSIBLE.replicas;
        before.push(if is_own { required } else { ReplicaRequirement { replicas: 0, ..required } });
    }
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&interrupted))
            .map_err(|error| Failure::new(Exit::Io, format!("cannot handle signals: {error}")))?;
    }
    let stopped = source
        .masters
        .iter_mut()
        .try_for_each(|it| ReplicaRequirement::IMPOSSIBLE.apply(&mut it.link));
    let outcome = stopped.and_then(|()| await_last_writes(source, target, &interrupted));
    // Check `maxmemory` again, because the final writes may have pushed the data over the limit.
    let mut outcome = outcome.and_then(|()| data_limit::check_within_maxmemory(target, migrate));
    if outcome.is_ok() {
        let Err(failure) = end_following(target) else { return Ok(()) };
        // A cluster may have committed the promotion despite reporting an error, so only a
        // standalone server's rejection is conclusive.
        let is_refused = target.mode.is_none() && !failure.has_exit_code(Exit::OutcomeUnknown);
        if !is_refused || !matches!(target.replication_info(), Ok(Some(_))) {
            return Err(failure.with_partial_progress(
                "the old server may refuse writes now: repeat this command",
            ));
        }
        outcome = Err(failure);
    }
    for (Master { link, .. }, before) in source.masters.iter().zip(before) {
        // Use a new connection, because the original may be broken or have a reply in flight.
        if link.open_second_connection().and_then(|mut it| before.apply(&mut it)).is_err() {
            let text = format!("{} may refuse writes: check its {REQUIRED_REPLICAS}", link.name());
            warn(output.style(), Exit::OutcomeUnknown, &text);
        }
    }
    outcome
}

fn cannot_stop_writes(link: &ServerConnection) -> Failure {
    let advice = "it must allow CONFIG; otherwise stop its writers, and add --writers-stopped";
    Failure::new(Exit::Refused, format!("cannot stop writes to {}", link.name()))
        .with_hint_if_exit_code(Exit::Refused, advice)
}

fn await_last_writes(
    source: &mut MigrationSource,
    target: &mut MigrationTarget,
    interrupted: &AtomicBool,
) -> Result<()> {
    let clock = OsDisk::new();
    let deadline = clock.monotonic() + LONGEST_PAUSE;
    // Send `WAIT` first, because an Aryavarth source adds writes to its replication stream only
    // after they commit.
    let wait = cmd("WAIT").number_arg(1).number_arg(LONGEST_PAUSE.as_millis() as u64);
    for master in &mut source.masters {
        master.link.try_query(&wait, CommandAccess::Reads)?;
    }
    let ends = source.replication_positions()?;
    while clock.monotonic() < deadline && !interrupted.load(Ordering::Relaxed) {
        let info = target.replication_info()?.ok_or_else(|| target.not_replicating_error())?;
        if info.get("master_link_status") == Some("up") && target.lag(&info, &ends)? == 0 {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let text = format!("{} has not caught up", target.link.name());
    Err(Failure::new(Exit::Unreachable, text)
        .with_hint_if_exit_code(Exit::Unreachable, "clients still use the old server: try again"))
}
