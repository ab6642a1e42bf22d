//! `restore`: restores a backup to a new directory, or to a running server or cluster. The method
//! depends on the source and the destination:
//!
//! | source | to a directory | to a server |
//! |---|---|---|
//! | the files of a store | copy the files | send the store's keys |
//! | a one-off backup | replay it with the server binary | send the backup's commands |
//! | a continuous backup | replay it with the server binary | restore to a temporary store, then send its keys |

use std::path::Path;
use std::process::{Command, Stdio};

use aryavarth::{KvStore, SEGMENTS, StoreAccess};
use aryavarth_backup::{BackupHistory, RestorePlan, RestorePoint, Timestamp};
use indicatif::HumanBytes;
use serde_json::{Value, json};

use super::location::BackupLocation;
use super::send::{DatasetReplacement, ExistingDataPolicy};
use super::show_files;
use super::store::StoreDump;
use crate::arguments::RestoreArgs;
use crate::commands::unreadable::{SKIP_UNREADABLE_HINT, UnreadableKeys};
use crate::commands::{Context, StoreLocation, serve};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{ScratchDir, copy_with_signal_cleanup, ensure_empty_directory};
use crate::logical_backup;
use crate::output::{Output, pluralize};
use crate::progress::{Progress, Unit};
use crate::remote::Endpoint;

/// The exit codes with which the server binary reports a failed restore.
const FAILURES: [Exit; 5] =
    [Exit::Usage, Exit::Corrupt, Exit::NoStore, Exit::Input, Exit::ChangesLost];

pub fn restore(arguments: &RestoreArgs, context: &Context, output: &mut Output) -> Result<()> {
    let place = BackupLocation::parse(&arguments.backup);
    let is_path = place.as_os_str() == arguments.backup.as_os_str();
    let files = match &place {
        BackupLocation::Local(path) if is_path && !logical_backup::is_backup_directory(path) => {
            Some(path)
        }
        _ => None,
    };
    let RestoreArgs { until, prefix, history, .. } = arguments;
    if files.is_some() && (until.is_some() || prefix.is_some() || history.is_some()) {
        let text = "--until, --prefix and --history need a backup made by `backup` or `backup-to`, \
                    not the files of a store";
        return Err(Failure::new(Exit::Usage, text));
    }
    let old =
        if arguments.replace { ExistingDataPolicy::Replace } else { ExistingDataPolicy::Refuse };
    let unreadable = &mut UnreadableKeys::new(arguments.skip_unreadable, output.style());
    let restored = match (context.location(), files) {
        (StoreLocation::Directory(_), _) if arguments.replace => {
            let text = "--replace needs --addr: a restore never replaces the files of a store";
            Err(Failure::new(Exit::Usage, text))
        }
        (StoreLocation::Directory(to), Some(from)) => copy_files(from, to, context, output),
        (StoreLocation::Directory(to), None) => {
            to_directory(&place, arguments, to, unreadable, output)
        }
        (StoreLocation::Server(endpoint), Some(from)) => show_sent(
            send_store(from, context, endpoint, old, unreadable)?,
            None,
            unreadable,
            output,
        ),
        (StoreLocation::Server(endpoint), None) => {
            let (bytes, time) = send_backup(&place, arguments, context, endpoint, old, unreadable)?;
            show_sent(bytes, Some(time), unreadable, output)
        }
    };
    let advice = "`aryavarth backups URL` lists the times that --until can restore";
    restored.map_err(|failure| failure.with_hint_if_exit_code(Exit::ChangesLost, advice))
}

fn copy_files(from: &Path, to: &Path, context: &Context, output: &mut Output) -> Result<()> {
    let mut progress = Progress::new("restoring", Unit::Bytes);
    let report = copy_with_signal_cleanup(to, || {
        aryavarth::restore(from, to, &context.read_options(), |step| {
            progress.update(step.done, Some(step.total));
        })
    })??;
    drop(progress);
    show_files("restored", &report, output)
}

/// Restores a backup to the directory `to`. The store is built in a scratch directory and moved
/// into place only once it is complete.
fn to_directory(
    place: &BackupLocation,
    arguments: &RestoreArgs,
    to: &Path,
    unreadable: &mut UnreadableKeys,
    output: &mut Output,
) -> Result<()> {
    let is_new = ensure_empty_directory(to)?;
    let scratch = ScratchDir::create(to, "restore", is_new)?;
    let (keys, time, history) = create_store(place, arguments, &scratch.join("store"), unreadable)?;
    scratch.move_to_parent(&Path::new("store").join(SEGMENTS))?;
    let mut text = format!("restored {} as of {time}", pluralize(keys, "key"));
    let mut json = json!({ "keys": keys, "time": time, "history": history });
    unreadable.append_skipped_count(&mut json, &mut text);
    output.print_result(&json, &text)
}

/// Restores a backup to a running server. Returns the number of bytes sent and the backup's
/// timestamp.
fn send_backup(
    place: &BackupLocation,
    arguments: &RestoreArgs,
    context: &Context,
    endpoint: &Endpoint,
    old: ExistingDataPolicy,
    unreadable: &mut UnreadableKeys,
) -> Result<(u64, String)> {
    // Check for existing data early, before doing any slow work or blocking the server's clients.
    old.check_existing_data(endpoint)?;
    let BackupHistory { archive, catalog, .. } =
        place.open()?.select_history(arguments.history.as_deref())?;
    let until = arguments.until.as_deref().map_or(Ok(RestorePoint::End), RestorePoint::parse)?;
    let plan = RestorePlan::new(&catalog, until)?;
    if catalog.is_one_off() && arguments.prefix.is_none() {
        let mut replacement = DatasetReplacement::begin(endpoint, old, unreadable)?;
        plan.replay(&archive, &mut |entry| replacement.add(entry.database, &entry.command))?;
        return Ok((replacement.commit(unreadable)?, Timestamp(plan.end.time).to_string()));
    }
    // Replay into a temporary store first, because a log may contain commands that no single shard
    // can run, such as `SWAPDB`.
    let scratch = ScratchDir::create(&std::env::temp_dir(), "restore", false)?;
    let store = scratch.join("store");
    let (_, time, _) = create_store(place, arguments, &store, unreadable)?;
    Ok((send_store(&store, context, endpoint, old, unreadable)?, time))
}

/// Replaces a server's data with the contents of the store in `from`. Returns the number of bytes
/// sent.
fn send_store(
    from: &Path,
    context: &Context,
    endpoint: &Endpoint,
    old: ExistingDataPolicy,
    unreadable: &mut UnreadableKeys,
) -> Result<u64> {
    let store = KvStore::open_with(from, context.read_options().access(StoreAccess::ReadOnly))?;
    let advice = "`export` and `import` copy what a server can hold";
    let send = || {
        let store = StoreDump::new(store)?;
        let mut replacement = DatasetReplacement::begin(endpoint, old, unreadable)?;
        store.for_each_command(Some(&mut *unreadable), &mut |database, command| {
            replacement.add(database, &command)
        })?;
        replacement.commit(unreadable)
    };
    send().map_err(|failure| failure.with_default_hint_if_exit_code(Exit::Input, advice))
}

fn show_sent(
    bytes: u64,
    time: Option<String>,
    unreadable: &UnreadableKeys,
    output: &mut Output,
) -> Result<()> {
    let moment = time.as_ref().map(|time| format!(" as of {time}")).unwrap_or_default();
    let mut text = format!("restored {}{moment}", HumanBytes(bytes));
    let mut json = json!({ "bytes": bytes, "time": time });
    unreadable.append_skipped_count(&mut json, &mut text);
    output.print_result(&json, &text)
}

/// Runs the server binary to build a store from a backup. Returns the key count, the backup's
/// timestamp and its history id.
fn create_store(
    place: &BackupLocation,
    arguments: &RestoreArgs,
    store: &Path,
    unreadable: &mut UnreadableKeys,
) -> Result<(u64, String, String)> {
    let mut program = Command::new(serve::server_binary());
    program.args(["--archive", "restore"]).arg(place.as_os_str());
    program.arg(arguments.history.as_deref().unwrap_or_default()).arg(store);
    program.arg(arguments.until.as_deref().unwrap_or("end"));
    program.arg(arguments.prefix.as_deref().unwrap_or_default());
    program.args(unreadable.may_skip().then_some("skip"));
    let ended =
        program.stderr(Stdio::inherit()).output().map_err(|it| serve::server_launch_error(&it))?;
    let answer: Value = serde_json::from_slice(&ended.stdout).unwrap_or_default();
    let text = |name: &str| answer[name].as_str().map(str::to_owned);
    if let (Some(keys), Some(time), Some(history)) =
        (answer["keys"].as_u64(), text("time"), text("history"))
    {
        let skipped = answer["skipped"].as_array().into_iter().flatten();
        skipped
            .filter_map(Value::as_str)
            .try_for_each(|message| unreadable.skip_or_fail(message))?;
        return Ok((keys, time, history));
    }
    let exit = FAILURES.into_iter().find(|exit| ended.status.code() == Some(exit.code().into()));
    let killed = "aryavarth-server ended without a result: it was killed, or has another version";
    Err(Failure::new(exit.unwrap_or(Exit::Io), text("error").unwrap_or(killed.to_owned()))
        .with_hint_if_exit_code(Exit::Input, SKIP_UNREADABLE_HINT))
}
