//! Events in which commands or search indexes fail, which must not affect the stored data.

use std::fs;
use std::path::PathBuf;

use aryavarth_testkit::Log;

use super::operation;
use crate::client::{format_reply, split_args};
use crate::failure::{Failure, Result, eventually, fail_with, retry};
use crate::process::Server;
use crate::site::DeploymentUnderTest;
use crate::world::TestEnvironment;

const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];
const INTERNAL: &str = "internal error";
/// A query that counts the hashes written by [`inject_panics`], using an index that exists in
/// every run.
const SEARCH: &str = "FT.SEARCH hashes @m1:{planted} LIMIT 0 0 DIALECT 2 TIMEOUT 0";
/// The expected reply to `SEARCH` while indexing panics on three of the six hashes.
const SOUND_HASHES: &str = "[3]";

/// Injects panics into indexing, searches and commands. Once the panics are removed, all hashes
/// must be searchable again.
pub fn inject_panics(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    if !world.supports_panic_injection() {
        return operation::restart(world, lines);
    }
    world.site.stop()?;
    for node in &mut world.site.nodes {
        // Log to a separate file, because the harness fails the run if a panic appears in the
        // node's regular log file.
        fs::write(own_log(node).0, "")?;
        node.arguments = vec!["--logfile".into(), own_log(node).0.display().to_string()];
        node.environment = vec![("PLANTED_CONTAINED_PANICS", subjects(node))];
        plant(node, "")?;
    }
    world.site.start()?;
    let hashes = TAGS.map(|it| format!("HSET {it}fatal m1 planted ; HSET {it}sound m1 planted"));
    world.write(&hashes)?;
    check_indexing(&world.site, &vec![0; world.site.nodes.len()])?;
    world.site.kill();
    let before: Vec<usize> = world.site.nodes.iter().map(failed_keys).collect();
    world.site.start()?;
    check_indexing(&world.site, &before)?;
    retry("searches that panic", || check_searches(&world.site))?;
    check_commands(&world.site)?;
    world.site.stop()?;
    for node in &mut world.site.nodes {
        let log = own_log(node).text();
        let is_real = |it: &&str| it.contains("thread panicked,") && !it.contains("planted panic");
        if let Some(line) = log.lines().find(is_real) {
            return fail_with(format!("a server has logged a panic: {line}"));
        }
        (node.arguments, node.environment) = (Vec::new(), Vec::new());
    }
    world.site.start()?;
    world.write(lines)
}

/// Performs writes while indexing is disabled on all nodes. The indexes must include these writes
/// after the next restart.
pub fn pause_indexing(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    restart_with(&mut world.site, &["--search-indexing", "no"])?;
    for at in 0..world.site.nodes.len() {
        let reply = retry("a refused search", || search(&world.site, at))?;
        if !reply.contains("search-indexing is off") {
            return fail_with(format!("a search without indexing: {reply}"));
        }
    }
    world.write(lines)?;
    restart_with(&mut world.site, &[])
}

fn restart_with(site: &mut DeploymentUnderTest, arguments: &[&str]) -> Result {
    site.stop()?;
    for node in &mut site.nodes {
        node.arguments = arguments.iter().map(ToString::to_string).collect();
    }
    site.start()
}

fn subjects(node: &Server) -> PathBuf {
    node.dir.with_extension("planted")
}

fn own_log(node: &Server) -> Log {
    Log(node.dir.with_extension("planted.log"))
}

/// Makes the node panic from now on when it indexes one of the `fatal` keys or runs the work named
/// by `subject`.
fn plant(node: &Server, subject: &str) -> Result {
    let keys = TAGS.map(|tag| format!("key {tag}fatal\n")).concat();
    let new = node.dir.with_extension("planting");
    fs::write(&new, keys + subject)?;
    Ok(fs::rename(new, subjects(node))?)
}

/// Returns how many times the node has logged a key whose indexing panicked.
fn failed_keys(node: &Server) -> usize {
    own_log(node).text().matches("}fatal,").count()
}

fn search(site: &DeploymentUnderTest, at: usize) -> Result<String> {
    Ok(format_reply(&site.connect_to_node(at)?.try_call(SEARCH)?))
}

/// Checks that each node has logged new indexing failures, and that its searches still find the
/// unaffected hashes. `before` holds each node's earlier number of failures.
fn check_indexing(site: &DeploymentUnderTest, before: &[usize]) -> Result {
    for (at, node) in site.nodes.iter().enumerate() {
        eventually("a key that panics in the log", || Ok(failed_keys(node) > before[at]))?;
        // Retry the search, because a follower may lag.
        retry("the hashes that do not panic", || match search(site, at)? {
            found if found == SOUND_HASHES => Ok(()),
            found => Err(Failure::Disturbed(found)),
        })?;
    }
    Ok(())
}

/// Makes each node in turn panic in every search, and checks that searches that depend on it fail
/// instead of returning partial results.
fn check_searches(site: &DeploymentUnderTest) -> Result {
    let mut failures = 0;
    for node in &site.nodes {
        plant(node, "search in hashes")?;
        let replies: Result<Vec<_>> = (0..site.nodes.len()).map(|at| search(site, at)).collect();
        plant(node, "")?;
        for reply in replies? {
            if !reply.contains(INTERNAL) && reply != SOUND_HASHES {
                return fail_with(format!("a search while a node panics: {reply}"));
            }
            failures += usize::from(reply.contains(INTERNAL));
        }
    }
    // Expect at least one failure per node. In a replicated server, the search fails locally on
    // each node. In a sharded cluster, a panic on one shard's leader makes the search fail on all
    // nodes.
    match failures >= site.nodes.len() {
        true => Ok(()),
        false => Err(Failure::Disturbed(format!("only {failures} searches have failed"))),
    }
}

/// Checks that panicking commands return an error. The model never receives them, so any write that
/// is not rolled back shows up in the next comparison.
fn check_commands(site: &DeploymentUnderTest) -> Result {
    site.nodes.iter().try_for_each(|node| plant(node, "rpush"))?;
    for tag in TAGS {
        let add = format!("SADD {tag}undone-set 1");
        let push = format!("RPUSH {tag}undone 1");
        let lines = [push.as_str(), "MULTI", &add, &push, "EXEC"].map(split_args);
        let replies = retry("commands that panic", || site.endpoint().connect()?.pipeline(&lines))?;
        for reply in [&replies[0], &replies[4]].map(format_reply) {
            if !reply.contains(INTERNAL) {
                return fail_with(format!("a command that panics: {reply}"));
            }
        }
    }
    Ok(())
}
