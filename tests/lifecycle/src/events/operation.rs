//! Test events for routine operations: restarts, failovers, and changes to settings and users.

use aryavarth_resp::Value;

use crate::client::{Client, call, format_reply, split_args};
use crate::contents::DatasetContents;
use crate::failure::{Result, fail_with};
use crate::script::split_pipeline;
use crate::site::Endpoint;
use crate::world::TestEnvironment;

pub fn restart(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    world.site.stop()?;
    world.site.start()
}

/// Kills and restarts the servers. Acknowledged writes must survive in every durability mode,
/// because only the processes die, not the machine.
pub fn kill(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    undo_at_limit(world)?;
    world.site.kill();
    world.site.start()
}

/// Sends a transaction that exceeds a limit and must be rolled back. The model never receives it,
/// so any leftover write shows up in the next comparison.
fn undo_at_limit(world: &TestEnvironment<'_>) -> Result {
    let too_long = format!("SET {{a}}{} 1", "k".repeat(70_000));
    let lines = ["MULTI", "RPUSH {a}undone 1", too_long.as_str(), "EXEC"];
    let replies = world.site.endpoint().connect()?.pipeline(&lines.map(split_args))?;
    let reply = format_reply(&replies[3]);
    if reply.starts_with("EXECABORT") && reply.contains("max-key-length") {
        return Ok(());
    }
    fail_with(format!("a transaction beyond a limit was not undone: {reply}"))
}

/// Kills a leader, writes while it is down, and then restarts it.
pub fn failover(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let (before, after) = split_pipeline(lines);
    world.write(before)?;
    let mut leader = world.site.nodes.remove(world.site.leader()?);
    leader.kill();
    world.site.await_writable()?;
    world.write(&after)?;
    leader.start()?;
    // Clients connect to the first node, so this routes later events through the node that had to
    // catch up.
    world.site.nodes.insert(0, leader);
    world.site.wait_until_healthy()
}

pub fn compact(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    world.site.stop()?;
    world.run_cli(&["--dir", &world.site.dir(), "compact"])?;
    world.run_cli(&["--dir", &world.site.dir(), "verify"])?;
    world.site.start()
}

/// Changes settings between two pipelines of writes. In most runs, it then persists the settings
/// with `CONFIG REWRITE`.
pub fn change_settings(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let (before, after) = split_pipeline(lines);
    world.write(before)?;
    let turn = lines.len();
    world.site.set("notify-keyspace-events", ["AKE", "xE"][turn % 2])?;
    world.site.set("repl-backlog-size", &((1 + turn % 4) << 20).to_string())?;
    if world.configuration.satisfies("topology=single") {
        let durability = ["os", "always", "interval:100ms"][turn % 3];
        world.site.call_on_every_node(&format!("CONFIG SET durability {durability}"))?;
    }
    world.write(&after)?;
    if saves(world, turn) { world.site.call_on_every_node("CONFIG REWRITE") } else { Ok(()) }
}

/// Returns whether to save the configuration to disk this time. For a replicated server the save is
/// often skipped, to test that the server retains users and settings even if its files are stale.
fn saves(world: &TestEnvironment<'_>, turn: usize) -> bool {
    world.configuration.satisfies("topology!=replicated") || turn.is_multiple_of(3)
}

/// Creates and deletes users on both the reference server and the deployment under test. Later
/// deployments start from the ACL file that the reference server saves here.
pub fn change_users(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let number = lines.len();
    let rules = ["~a:* +@read", "%R~a:* %W~b:* &news +@all -lpop", "allkeys +set"][number % 3];
    let create = format!("ACL SETUSER user{} reset on >secret{number} {rules}", number % 4);
    for line in [&format!("ACL DELUSER user{}", (number + 1) % 4), &create] {
        call(world.model.port, line)?;
        world.site.configure(line)?;
    }
    call(world.model.port, "ACL SAVE")?;
    if saves(world, number) { world.site.configure("ACL SAVE") } else { Ok(()) }
}

/// Applies the change stream to a copy of the data, as a consumer would, and compares the result
/// with the model.
pub fn read_changes(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let copy = world.start_redis_with_model_data()?;
    let mut source = world.site.endpoint().connect()?;
    let mut position = format_reply(source.call("CHANGES $")?.field("position"));
    world.write(lines)?;
    undo_at_limit(world)?;
    let mut commands = Vec::new();
    loop {
        let page = source.call(&format!("CHANGES {position}"))?;
        for change in page.field("changes").elements() {
            commands.push(split_args(&format!("SELECT {}", format_reply(change.field("db")))));
            let command = change.field("command").elements().iter().filter_map(Value::bytes);
            commands.push(command.map(Vec::from).collect());
        }
        position = format_reply(page.field("position"));
        if format_reply(page.field("more")) == "0" {
            break;
        }
    }
    Client::connect(copy.port)?.send_sequentially(&commands)?;
    let mut wanted = world.expected_contents()?;
    let mut found = DatasetContents::read(&Endpoint::for_server(&copy), &wanted)?;
    // Ignore functions, because the change stream omits them. Also ignore short-lived keys, because
    // the server that holds the copy expires them by its own clock.
    for contents in [&mut wanted, &mut found] {
        contents.libraries.clear();
        contents.keys.retain(|(_, key), _| !key.windows(4).any(|it| it == b"soon"));
    }
    world.ensure_equal("the copy of a consumer", &wanted, &found)
}
