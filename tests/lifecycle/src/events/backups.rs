//! Events that export or back up the data, and then continue the run with data restored from that
//! copy.

use crate::client::{args_with_key, call, format_reply, info};
use crate::contents::now;
use crate::failure::{Failure, Result, eventually, fail_with, retry, sleep_millis};
use crate::site::Endpoint;
use crate::world::TestEnvironment;

/// A payload in our stored format, with a correct checksum, for a stream whose only entry has no
/// fields.
const STREAM_WITHOUT_FIELDS: &[u8] = b"aryavarth\0\
    \x60\x00\x00\x00\x21\x6d\xdb\xb6\x15\x01\x00\x00\x00\x56\x00\x00\x00\x6b\x05\x00\x00\x00\
    \x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\
    \x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x07\x00\x00\x00\x00\x00\xff\x05\
    \x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x17\x00\x00\x00\x08\x00\x01\
    \x01\x00\x01\x00\x01\x00\x01\x02\x01\x00\x01\x00\x01\x03\x01\xff";

/// Sends `RESTORE` with an invalid value that could not be read back from a backup, and checks that
/// it is rejected without changing the key. The test then continues on a restored backup.
pub fn check_invalid_restore_is_rejected(
    world: &mut TestEnvironment<'_>,
    lines: &[String],
) -> Result {
    world.write(&["SET {a}valid 1".to_owned()])?;
    let mut client = world.site.endpoint().connect()?;
    for line in ["RESTORE {a}invalid 0 ?", "RESTORE {a}valid 0 ? REPLACE"] {
        let reply =
            format_reply(&client.pipeline(&[args_with_key(line, STREAM_WITHOUT_FIELDS)])?[0]);
        if reply != "ERR Bad data format" {
            return fail_with(format!("an invalid payload was answered with {reply}"));
        }
    }
    back_up_server(world, lines)
}

/// Exports the data from a stopped standalone server's directory, or from a running cluster.
fn export(world: &mut TestEnvironment<'_>, arguments: &[&str]) -> Result {
    let (option, source) = if world.configuration.satisfies("topology=single") {
        world.site.stop()?;
        ("--dir", world.site.dir())
    } else {
        ("--addr", world.site.address())
    };
    world.run_cli(&[&[option, &source, "export"], arguments].concat()).map(drop)
}

/// Creates a new store by running the CLI `command`, verifies it, and continues the test on that
/// store.
fn continue_with(world: &mut TestEnvironment<'_>, command: &[&str]) -> Result {
    let dir = world.new_temp_path("site");
    world.run_cli(&[&["--dir", &dir], command].concat())?;
    world.run_cli(&["--dir", &dir, "verify"])?;
    world.replace_deployment(&dir)
}

pub fn export_jsonl(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let file = world.new_temp_path("all.jsonl");
    export(world, &[&file])?;
    continue_with(world, &["import", &file])
}

/// Exports an RDB file, checks that a real Redis can load it, and continues with a store imported
/// from it.
pub fn export_rdb(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let file = world.new_temp_path("all.rdb");
    let format =
        if world.configuration.satisfies("model=valkey-9.1") { "rdb-valkey" } else { "rdb" };
    export(world, &[&file, "--format", format])?;
    let peer = world.start_redis_from_rdb(file.as_ref())?;
    world.compare_with_model("a Redis with the export", &Endpoint::for_server(&peer))?;
    continue_with(world, &["import", &file])
}

pub fn back_up_directory(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    world.site.kill();
    let backup = world.new_temp_path("backup");
    world.run_cli(&["--dir", &world.site.dir(), "backup", &backup])?;
    continue_with(world, &["restore", &backup])
}

pub fn back_up_with_hard_links(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    world.site.kill();
    let backup = world.new_temp_path("backup");
    world.run_cli(&["--dir", &world.site.dir(), "backup", "--hard-links", &backup])?;
    continue_with(world, &["restore", &backup])
}

pub fn back_up_with_bgsave(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let backup = world.new_temp_path("backup");
    let port = world.site.port();
    // Retry the command, because a periodic save may be in progress.
    retry("BGSAVE TO", || {
        call(port, &format!("BGSAVE TO {backup}")).map_err(Failure::into_transient)
    })?;
    eventually("the backup", || Ok(info(port, "rdb_bgsave_in_progress")? == "0"))?;
    continue_with(world, &["restore", &backup])
}

fn back_up_site(world: &TestEnvironment<'_>) -> Result<String> {
    let backup = world.new_temp_path("backup");
    world.run_cli(&["--addr", &world.site.address(), "backup", &backup])?;
    Ok(backup)
}

pub fn back_up_server(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let backup = back_up_site(world)?;
    continue_with(world, &["restore", &backup])
}

/// Restores a backup into the running deployment, whose data has changed since the backup was
/// taken.
pub fn roll_back(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let backup = back_up_site(world)?;
    undo_mistakes(world, &[&backup])
}

/// Rolls the running deployment back to a point in time, using the continuous backup.
pub fn roll_back_to_time(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    // Wait for the first full backup, because only a point in time after that backup can be
    // restored.
    await_backup(world)?;
    let moment = timestamp(now() + 200);
    let history = await_backup(world)?;
    undo_mistakes(world, &[&world.site.backups, "--history", &history, "--until", &moment])
}

fn undo_mistakes(world: &TestEnvironment<'_>, source: &[&str]) -> Result {
    let mut client = world.site.endpoint().connect()?;
    for line in ["SET {a}mistake 1", "UNLINK {b}hash0", "SELECT 3", "RPUSH {c}mistake 1"] {
        client.call(line)?;
    }
    let restore = ["--addr", &world.site.address(), "restore", "--replace"];
    world.run_cli(&[&restore, source].concat()).map(drop)
}

/// Waits until the continuous backup contains all writes so far, and returns its history ID. There
/// can be several histories, because a store loaded from Redis files starts a new one.
fn await_backup(world: &TestEnvironment<'_>) -> Result<String> {
    // Add a margin, because a cluster's clock may be slightly ahead.
    let goal = timestamp(now() + 200);
    retry("the continuous backup", || {
        sleep_millis(300);
        let listing = world.run_cli(&["backups", &world.site.backups, "--list-only"]);
        let listing = listing.map_err(Failure::into_transient)?;
        let has_arrived = |history: &&str| {
            let ranges = history.lines().filter(|line| line.starts_with("restorable"));
            ranges.filter_map(|line| line.split(" to ").nth(1)).any(|end| *end >= *goal)
        };
        let history = listing.split("history").find(has_arrived);
        let id = history.and_then(|it| it.split_whitespace().next()).map(str::to_owned);
        id.ok_or(Failure::Disturbed(listing))
    })
}

fn timestamp(milliseconds: i64) -> String {
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(milliseconds as u64);
    humantime::format_rfc3339_millis(time).to_string()
}

pub fn restore_continuous_backup(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let history = await_backup(world)?;
    world.site.kill();
    continue_with(world, &["restore", &world.site.backups.clone(), "--history", &history])
}

/// Restarts the deployment with empty disks and the same `backup-to`, and checks that the existing
/// backup can still be restored.
pub fn simulate_disk_loss(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let history = await_backup(world)?;
    world.site.kill();
    for node in &world.site.nodes {
        std::fs::remove_dir_all(&node.dir)?;
        std::fs::create_dir(&node.dir)?;
    }
    match world.site.bootstrap() {
        Ok(()) => sleep_millis(1500),
        Err(refusal) if refusal.to_string().contains("backup") => {}
        Err(failure) => return Err(failure),
    }
    world.site.kill();
    continue_with(world, &["restore", &world.site.backups.clone(), "--history", &history])
}
