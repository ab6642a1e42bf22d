//! Events that change the leaders, the members or the shards of a cluster.

use std::time::{Duration, Instant};

use crate::client::{call, format_reply};
use crate::failure::{Failure, Result, eventually, fail_with, retry};
use crate::script::split_pipeline;
use crate::world::TestEnvironment;

/// How long the slot map must stay unchanged to count as stable. This exceeds the balancer's pause
/// after an election.
const REST: Duration = Duration::from_secs(7);

pub fn sentinel_failover(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let (before, after) = split_pipeline(lines);
    world.write(before)?;
    let leader = world.site.leader()?;
    let mut node = world.site.connect_to_node(lines.len() % world.site.nodes.len())?;
    let port = format_reply(node.call("CONFIG GET sentinel-port")?.field("sentinel-port"));
    let Ok(port) = port.parse() else { return fail_with(format!("sentinel-port: {port}")) };
    call(port, "SENTINEL FAILOVER mymaster")?;
    eventually("another leader", || Ok(world.site.leader()? != leader))?;
    world.site.await_writable()?;
    world.write(&after)
}

/// Loses two of three nodes with their disks, recovers the cluster from the survivor, and then adds
/// two empty nodes.
pub fn recover_from_quorum_loss(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let (before, after) = split_pipeline(lines);
    world.write(before)?;
    let mut lost = vec![world.site.nodes.remove(lines.len() % 3)];
    lost[0].kill();
    world.site.await_writable()?;
    write_to_each_shard(world)?;
    lost.push(world.site.nodes.remove(lines.len() % 2));
    lost[1].kill();

    let command = ["--addr", &world.site.address(), "cluster", "recover"];
    let plan = world.run_cli(&command)?;
    let Some(code) = plan.split_once("--confirm ").and_then(|(_, rest)| rest.get(..8)) else {
        return fail_with(format!("a plan without a code: {plan}"));
    };
    world.run_cli(&[&command[..], &["--confirm", code]].concat())?;
    world.site.await_writable()?;
    world.write(&after)?;
    for mut node in lost {
        std::fs::remove_dir_all(&node.dir)?;
        std::fs::create_dir(&node.dir)?;
        node.start()?;
        world.site.nodes.insert(0, node);
    }
    await_stable_slots(world)
}

/// Forks a new cluster from the nodes' directories. To mimic disk snapshots taken at different
/// times, one node is killed before the second half of the writes and the others after it.
pub fn fork_cluster(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let (before, after) = split_pipeline(lines);
    world.write(before)?;
    let mut outdated = world.site.nodes.remove(lines.len() % 3);
    outdated.kill();
    world.site.await_writable()?;
    world.write(&after)?;
    world.site.kill();
    world.site.nodes.insert(0, outdated);

    let directories =
        Vec::from_iter(world.site.nodes.iter().map(|it| it.dir.display().to_string()));
    let arguments = ["cluster", "fork"].into_iter().chain(directories.iter().map(String::as_str));
    world.run_cli(&Vec::from_iter(arguments))?;
    world.site.start()?;
    await_stable_slots(world)
}

/// Commits a write on every shard. When only two replicas are running, a commit needs both of them,
/// so this ensures that both have all earlier writes.
fn write_to_each_shard(world: &TestEnvironment<'_>) -> Result {
    retry("a write to each shard", || {
        let mut client = world.site.endpoint().connect()?;
        for key in 0..200 {
            client.call(&format!("SET probe{key} x")).map_err(Failure::into_transient)?;
            client.call(&format!("UNLINK probe{key}")).map_err(Failure::into_transient)?;
        }
        Ok(())
    })
}

/// Lowers `shard-split-size` until a shard is split. More splits may run during the second
/// pipeline.
pub fn split_shard(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let (before, after) = split_pipeline(lines);
    world.write(before)?;
    let port = world.site.port();
    let shards = || -> Result<usize> {
        let status = call(port, "CLUSTER STATUS")?;
        let groups = String::from_utf8_lossy(status.bytes().unwrap_or_default())
            .matches("\"voters\"")
            .count();
        Ok(groups.saturating_sub(1))
    };
    let count = retry("the shards", shards)?;
    // Write keys across many hash slots, because the existing keys occupy too few slots for a split
    // to separate them.
    let keys = 0..500;
    let value = "x".repeat(1000);
    world.write(&Vec::from_iter(keys.clone().map(|key| format!("SET spread{key} {value}"))))?;
    let size = keys.len() * value.len() / count * 9 / 10;
    world.site.call_on_every_node(&format!("CONFIG SET shard-split-size {size}"))?;
    eventually("a split", || Ok(shards()? > count))?;
    world.write(&after)?;
    world.site.call_on_every_node("CONFIG SET shard-split-size 8gb")?;
    world.write(&Vec::from_iter(keys.map(|key| format!("UNLINK spread{key}"))))?;
    await_stable_slots(world)
}

/// Waits until shards stop moving. The dataset is later compared by listing the keys one node at a
/// time, which is unreliable while shards move between nodes.
fn await_stable_slots(world: &mut TestEnvironment<'_>) -> Result {
    world.site.wait_until_healthy()?;
    if world.configuration.satisfies("topology=replicated") {
        return Ok(());
    }
    let mut last = None;
    let mut since = Instant::now();
    eventually("leaders that stay", || {
        let now = Some(call(world.site.port(), "CLUSTER SLOTS")?);
        if now != last {
            (last, since) = (now, Instant::now());
        }
        Ok(since.elapsed() > REST)
    })
}
