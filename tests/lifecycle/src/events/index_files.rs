//! Events that make the files of search indexes untrustworthy or unwritable.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::client::split_args;
use crate::failure::{Result, eventually, fail_with, retry};
use crate::process::{self, Server};
use crate::world::TestEnvironment;

const SEGMENTS: &str = "search";
const CHECKPOINT: &str = "segments/search-checkpoint";
const SEARCH: &str = "FT.SEARCH hashes * LIMIT 0 0 TIMEOUT 0";

/// Returns commands that write enough documents to fill a tiny index buffer several times.
fn documents(tag: &str) -> Vec<String> {
    (0..9).map(|key| format!("HSET filed{key} m1 {tag} m2 quick,brown,fox count {key}")).collect()
}

fn segment_files(node: &Server) -> Vec<PathBuf> {
    let entries = fs::read_dir(node.dir.join(SEGMENTS)).into_iter().flatten().flatten();
    let mut files = Vec::from_iter(entries.map(|entry| entry.path()));
    files.sort();
    files
}

/// Writes some documents, and stops all nodes once each has index files on disk.
fn stop_with_files(world: &mut TestEnvironment<'_>) -> Result {
    world.write(&documents("ann"))?;
    await_files(world)?;
    world.site.stop()
}

fn await_files(world: &TestEnvironment<'_>) -> Result {
    let has_files =
        |node: &Server| node.dir.join(CHECKPOINT).exists() && !segment_files(node).is_empty();
    eventually("the files of indexes", || Ok(world.site.nodes.iter().all(has_files)))
}

fn copy(from: &Path, to: &Path) -> Result {
    process::run(Path::new("cp"), &["-aT", &from.to_string_lossy(), &to.to_string_lossy()])
        .map(drop)
}

/// Stops all nodes, applies `change` to some of each node's search index files, and restarts the
/// nodes. The affected files are the index checkpoint, one segment, or all segments.
fn spoil(
    world: &mut TestEnvironment<'_>,
    lines: &[String],
    change: impl Fn(&Path) -> Result,
) -> Result {
    stop_with_files(world)?;
    for (turn, node) in (lines.concat().len()..).zip(&world.site.nodes) {
        let files = segment_files(node);
        match turn % 3 {
            0 => change(&node.dir.join(CHECKPOINT))?,
            1 => change(&files[turn % files.len()])?,
            _ => files.iter().try_for_each(|file| change(file))?,
        }
    }
    world.site.start()?;
    world.write(lines)
}

pub fn remove_index_files(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    spoil(world, lines, |file| Ok(fs::remove_file(file)?))
}

pub fn corrupt(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    spoil(world, lines, |file| {
        let mut bytes = fs::read(file)?;
        let place = lines.concat().len() % bytes.len().max(1);
        bytes.get_mut(place).into_iter().for_each(|byte| *byte ^= 1);
        Ok(fs::write(file, bytes)?)
    })
}

/// Replaces each node's index files with stale copies that are older than the log. The copies come
/// from the first node, so on the other nodes they are not only stale but also belong to a
/// different store.
pub fn restore_stale_files(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    stop_with_files(world)?;
    let kept = PathBuf::from(world.new_temp_path("index-files"));
    copy(&world.site.nodes[0].dir, &kept)?;
    world.site.start()?;
    world.write(&[&documents("bob"), &["UNLINK filed3".to_owned()][..], lines].concat())?;
    world.site.kill();
    for node in &world.site.nodes {
        [SEGMENTS, CHECKPOINT]
            .iter()
            .try_for_each(|name| copy(&kept.join(name), &node.dir.join(name)))?;
    }
    world.site.start()
}

/// Installs index files containing writes that the log has lost, as after a power failure on a disk
/// that ignores syncs. Later writes have reused the sequence numbers of the lost ones.
pub fn install_index_ahead_of_log(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    stop_with_files(world)?;
    let kept = PathBuf::from(world.new_temp_path("log"));
    let dir = world.site.nodes[0].dir.clone();
    copy(&dir, &kept)?;
    world.site.start()?;
    let endpoint = world.site.endpoint();
    let lost =
        documents("lost").iter().map(|line| split_args(line)).chain([split_args(SEARCH)]).collect();
    endpoint.connect()?.pipeline_checked(&endpoint.apply_command_renames(lost))?;
    world.site.stop()?;
    let files = PathBuf::from(world.new_temp_path("index-files"));
    fs::rename(&dir, &files)?;
    fs::rename(kept, &dir)?;
    world.site.start()?;
    world.write(lines)?;
    world.site.stop()?;
    [SEGMENTS, CHECKPOINT].iter().try_for_each(|name| copy(&files.join(name), &dir.join(name)))?;
    world.site.start()?;
    eventually("the refusal of the files", || {
        Ok(world.site.nodes[0].log().contains("cannot use the saved search indexes"))
    })
}

/// Makes a node install a Raft snapshot while its index files still reflect the keys from before
/// the snapshot.
pub fn install_snapshot_over_old_index(
    world: &mut TestEnvironment<'_>,
    lines: &[String],
) -> Result {
    world.write(&documents("ann"))?;
    await_files(world)?;
    world.site.configure("CONFIG SET raft-log-keep 0")?;
    let mut behind = world.site.nodes.remove((world.site.leader()? + 1) % world.site.nodes.len());
    behind.kill();
    world.write(&[&documents("bob"), &["UNLINK filed3".to_owned()][..], lines].concat())?;
    eventually("a purged log", || {
        let status = ["--json", "--addr", &world.site.address(), "cluster", "status"];
        let status = world.run_cli(&status).unwrap_or_else(|failure| failure.to_string());
        Ok(status.rsplit("\"log_held\":").next().is_some_and(|held| held.starts_with('0')))
    })?;
    let snapshots = |node: &Server| node.log().matches("snapshot installed").count();
    let earlier = snapshots(&behind);
    behind.arguments = vec!["--loglevel".into(), "debug".into()];
    behind.start()?;
    behind.arguments.clear();
    eventually("a snapshot", || Ok(snapshots(&behind) > earlier))?;
    // Restart the node to check that it also recovers the changes made by the snapshot, which it
    // must replay from its log.
    behind.kill();
    behind.start()?;
    world.site.nodes.insert(0, behind);
    world.site.wait_until_healthy()
}

/// Temporarily puts the directory of the index segments on a volume with no free space.
pub fn fill_disk(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    stop_with_files(world)?;
    for node in &world.site.nodes {
        fs::remove_dir_all(node.dir.join(SEGMENTS))?;
        symlink("/proc", node.dir.join(SEGMENTS))?;
    }
    let refusals = |node: &Server| node.log().matches("search: disk full").count();
    let earlier = Vec::from_iter(world.site.nodes.iter().map(refusals));
    world.site.start()?;
    for (node, earlier) in world.site.nodes.iter().zip(earlier) {
        eventually("a full disk in the log", || Ok(refusals(node) > earlier))?;
    }
    world.write(&documents("full"))?;
    let search = SEARCH.replace('*', "@m1:{full}");
    let found = retry("a search", || world.site.endpoint().connect()?.call(&search))?;
    if crate::client::format_reply(&found) != "[9]" {
        return fail_with(format!("a search on a full disk: {found:?}"));
    }
    world.site.nodes.iter().try_for_each(|node| fs::remove_file(node.dir.join(SEGMENTS)))?;
    await_files(world)?;
    world.write(lines)
}
