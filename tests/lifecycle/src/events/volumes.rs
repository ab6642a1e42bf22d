//! Lifecycle test events in which Aryavarth starts from RDB or append-only files written by Redis,
//! or Redis starts from files written by Aryavarth.

use std::fs;
use std::path::Path;

use crate::client::{call, info};
use crate::contents::KeyContents;
use crate::failure::{Failure, Result, eventually, retry};
use crate::process::Server;
use crate::script::split_pipeline;
use crate::site::Endpoint;
use crate::world::TestEnvironment;

pub fn start_from_rdb(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let peer = world.start_redis_with_model_data()?;
    world.write_to(&Endpoint::for_server(&peer), lines)?;
    call(peer.port, "SAVE")?;
    // Avoid `appendonly yes`, with which Redis would ignore the RDB file.
    let files =
        if world.configuration.satisfies("files=save") { "files=save" } else { "files=none" };
    take_over(world, peer, files)
}

/// Starts the server from Redis append-only files, in a directory that also contains an older
/// `dump.rdb`.
pub fn start_from_aof(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let peer = world.start_redis_with_model_data()?;
    // Force the RDB preamble in the two cases where Redis needs it. Without it, Redis crashes on
    // module types that cannot be rewritten as commands, and loses the idempotency records of
    // deleted stream entries.
    let has_preamble = lines.len().is_multiple_of(2)
        || crate::modules::has_configured_modules()
        || world.expected_contents()?.keys.values().any(KeyContents::is_trimmed_idempotent_stream);
    let preamble = if has_preamble { "yes" } else { "no" };
    call(peer.port, &format!("CONFIG SET aof-use-rdb-preamble {preamble} appendonly yes"))?;
    eventually("the first append-only file", || {
        Ok(info(peer.port, "aof_rewrite_scheduled")? == "0"
            && info(peer.port, "aof_rewrite_in_progress")? == "0")
    })?;
    let (before, after) = split_pipeline(lines);
    world.write_to(&Endpoint::for_server(&peer), before)?;
    call(peer.port, "SAVE")?;
    world.write_to(&Endpoint::for_server(&peer), &after)?;
    take_over(world, peer, "files=appendonly")
}

/// Loads the data files of `peer` into a standalone server, and continues the test on the resulting
/// store.
fn take_over(world: &mut TestEnvironment<'_>, mut peer: Server, files: &str) -> Result {
    peer.stop()?;
    // This call waits for keys that are about to expire. Make it now, so that those keys expire
    // while no server is using the files.
    world.expected_contents()?;
    let dir = peer.dir.display().to_string();
    let mut configuration = world.standalone_configuration();
    for assignment in [files, "backup-to=no"] {
        configuration.set(assignment).expect("a choice of the table");
    }
    let mut single = world.start_deployment_in(&dir, &configuration)?;
    world.compare_with_model("the loaded volume", &single.endpoint())?;
    single.stop()?;
    world.replace_deployment(&dir)
}

/// Runs Redis on the server's data directory for half of the writes, and then restarts the server
/// on that directory.
pub fn run_redis_on_data_dir(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let (before, after) = split_pipeline(lines);
    world.write(before)?;
    if world.configuration.satisfies("files=none") {
        call(world.site.port(), "SAVE")?;
    }
    world.site.stop()?;
    let dir = world.site.dir();
    let has_aof = world.configuration.satisfies("files=appendonly");
    let files = if has_aof { "appendonly yes" } else { "save 3600 1" };
    let mut peer =
        world.prepare_redis(&world.new_temp_path("peer"), &format!("dir {dir}\n{files}"))?;
    peer.start()?;
    world.compare_with_model("a Redis on our volume", &Endpoint::for_server(&peer))?;
    world.write_to(&Endpoint::for_server(&peer), &after)?;
    peer.stop()?;
    start_on_other_files(world)
}

/// Starts the server after its files were replaced. Each time the server loads such files, it keeps
/// its previous store. Those old stores are deleted first, because the server refuses to accumulate
/// more than a few.
fn start_on_other_files(world: &mut TestEnvironment<'_>) -> Result {
    for entry in fs::read_dir(world.site.dir())? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("segments-before-redis-") {
            fs::remove_dir_all(entry.path())?;
        }
    }
    world.site.start()
}

/// Checks that Redis can load a copy of the `dump.rdb` saved by the running server.
pub fn check_redis_loads_saved_rdb(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let port = world.site.port();
    if world.configuration.satisfies("files=save") {
        eventually("a periodic save", || {
            Ok(info(port, "rdb_changes_since_last_save")? == "0"
                && info(port, "rdb_bgsave_in_progress")? == "0")
        })?;
    } else {
        call(port, "SAVE")?;
    }
    let peer = world.start_redis_from_rdb(&Path::new(&world.site.dir()).join("dump.rdb"))?;
    world.compare_with_model("a Redis with our dump.rdb", &Endpoint::for_server(&peer))
}

/// Makes the leader's saves fail. The leader must report the failure, rename its stale `dump.rdb`,
/// and keep accepting writes. After a restart, it must automatically save a file that includes
/// those writes.
pub fn inject_save_failure(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    const EXIT_CODE: i32 = 6;
    let leader = world.site.leader()?;
    let dump = world.site.nodes[leader].dir.join("dump.rdb");
    let outdated = dump.with_extension("rdb.outdated");
    let temporary = dump.with_extension("rdb.tmp");
    let mut client = world.site.connect_to_node(leader)?;
    // Retry, because a periodic save may be running and may already be using the temporary file.
    retry("SAVE", || client.call("SAVE").map_err(Failure::into_transient))?;
    eventually("saves to be blocked", || Ok(fs::create_dir(&temporary).is_ok()))?;
    world.write(&[format!("SET {{a}}unsaved {}", world.next_number())])?;
    eventually("a failed save that sets the file aside", || {
        let has_failed =
            !client.try_call("SAVE")?.is_ok() && client.info("rdb_last_bgsave_status")? == "err";
        Ok(has_failed && outdated.exists() && !dump.exists())
    })?;
    world.write(lines)?;
    if world.site.leader()? != leader {
        return Err(Failure::Disturbed("the leader has changed".into()));
    }
    world.site.nodes[leader].stop_expecting_exit_code(EXIT_CODE)?;
    fs::remove_dir(temporary)?;
    world.site.nodes[leader].start()?;
    world.site.wait_until_healthy()?;
    eventually("a save after the start", || Ok(dump.exists() && !outdated.exists()))?;
    let peer = world.start_redis_from_rdb(&dump)?;
    world.compare_with_model("a Redis with our dump.rdb", &Endpoint::for_server(&peer))
}

/// Undoes an accidental write by restoring an earlier copy of `dump.rdb`, as an operator would.
pub fn restore_earlier_rdb(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let port = world.site.port();
    let dir = world.site.nodes[0].dir.clone();
    // Retry the command, because a periodic save may be in progress.
    retry("SAVE", || call(port, "SAVE").map_err(Failure::into_transient))?;
    let backup = fs::read(dir.join("dump.rdb"))?;
    call(port, "SET {a}mistake 1")?;
    world.site.stop()?;
    fs::write(dir.join("dump.rdb"), backup)?;
    // Remove the append-only files, which take precedence over `dump.rdb`, as in Redis.
    let append_only = dir.join("appendonlydir");
    if append_only.exists() {
        fs::remove_dir_all(append_only)?;
    }
    start_on_other_files(world)
}
