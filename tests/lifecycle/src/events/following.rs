//! Test events in which the deployment under test replicates from Redis, or Redis replicates from
//! it.

use super::operation;
use crate::arguments::expand_script_line;
use crate::client::{Client, call, info};
use crate::failure::{Result, eventually, fail_with, sleep_millis};
use crate::process::Server;
use crate::script::split_pipeline;
use crate::site::Endpoint;
use crate::world::{TestEnvironment, wait_for_initial_sync};

pub(super) fn start_replicating(world: &TestEnvironment<'_>, source: &Server) -> Result {
    // The source lacks this key, so the snapshot must remove it.
    call(world.site.port(), "SET replaced 1")?;
    call(world.site.port(), &format!("REPLICAOF 127.0.0.1 {}", source.port))?;
    wait_for_replica_online(source)
}

/// Waits until a replica has received the snapshot of `source`, without adding anything to the
/// replication stream.
pub(super) fn wait_for_replica_online(source: &Server) -> Result {
    eventually("a snapshot to be sent", || Ok(info(source.port, "slave0")?.contains("online")))
}

/// Makes the deployment under test replicate from Redis, dropping the connection halfway through
/// the writes.
pub fn replicate_from_redis(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let peer = world.start_redis_with_model_data()?;
    let source = Endpoint::for_server(&peer);
    let (before, after) = split_pipeline(lines);
    start_replicating(world, &peer)?;
    world.write_to(&source, before)?;
    call(peer.port, "CLIENT KILL TYPE replica")?;
    world.write_to(&source, &after)?;
    world.await_replica(&source, &world.site.endpoint())?;
    world.compare_with_model("our replica", &world.site.endpoint())?;
    world.site.promote()
}

/// Makes the deployment under test replicate from a Redis replica. That replica forwards its
/// primary's stream unchanged, so the stream does not begin with a `SELECT`.
pub fn replicate_from_replica(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let peer = world.start_redis_with_model_data()?;
    let middle = world.start_redis_replica(peer.port)?;
    let source = Endpoint::for_server(&peer);
    let (before, after) = split_pipeline(lines);
    world.write_to(&source, before)?;
    let offset = |port| info(port, "master_repl_offset").map(|it| it.parse().unwrap_or(0u64));
    let written = offset(peer.port)?;
    eventually("the replica in the middle", || Ok(offset(middle.port)? >= written))?;
    start_replicating(world, &middle)?;
    world.write_to(&source, &after)?;
    world.await_replica(&source, &world.site.endpoint())?;
    world.site.promote()
}

/// Replicates from a source that dies while sending a snapshot of different data. The replica's
/// existing data must survive.
pub fn kill_source_during_sync(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    // Slow the snapshot down so that it would take two minutes to complete.
    let mut peer = world.start_empty_redis("rdb-key-save-delay 100000")?;
    let fill =
        (0..1200).map(|at| expand_script_line(&format!("SET foreign{at} @bytes:5000"), peer.port));
    Client::connect(peer.port)?.pipeline_checked(&fill.collect::<Result<Vec<_>>>()?.concat())?;
    call(world.site.port(), &format!("REPLICAOF 127.0.0.1 {}", peer.port))?;
    eventually("the snapshot to begin", || Ok(info(peer.port, "rdb_bgsave_in_progress")? == "1"))?;
    sleep_millis(900);
    peer.allow_exit();
    // `SHUTDOWN` also terminates the child process that is writing the snapshot.
    let _ = Client::connect(peer.port)?.try_call("SHUTDOWN NOSAVE NOW");
    peer.kill();
    world.compare_with_model("our replica without a source", &world.site.endpoint())?;
    world.site.promote()
}

/// Points `REPLICAOF` at the deployment's own leader. The server may accept or reject the command,
/// but must keep its data.
pub fn replicate_from_self(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let leader = world.site.leader()?;
    let nodes = &world.site.nodes;
    let asked = &nodes[(leader + 1) % nodes.len()];
    let command = format!("REPLICAOF 127.0.0.1 {}", nodes[leader].port);
    if Client::connect(asked.port)?.try_call(&command)?.is_ok() {
        sleep_millis(700);
    }
    world.site.promote()
}

/// Restarts the deployment while it replicates from Redis. A standalone server without `replicaof`
/// in its settings must come back as a primary, whereas a cluster resumes replicating.
pub fn restart_while_replicating(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let peer = world.start_redis_with_model_data()?;
    let source = Endpoint::for_server(&peer);
    let (before, after) = split_pipeline(lines);
    start_replicating(world, &peer)?;
    world.write_to(&source, before)?;
    world.await_replica(&source, &world.site.endpoint())?;
    world.site.stop()?;
    world.site.start()?;
    if world.configuration.satisfies("topology=single") {
        if info(world.site.port(), "role")? != "master" {
            return fail_with("the server follows after a restart, against its settings");
        }
        return world.write(&after);
    }
    world.write_to(&source, &after)?;
    world.await_replica(&source, &world.site.endpoint())?;
    world.site.promote()
}

/// Makes Redis replicate from the deployment under test, as when rolling back a migration. The
/// connection is dropped halfway through the writes.
pub fn replicate_to_redis(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let replica = world.start_redis_replica(world.site.port())?;
    let (before, after) = split_pipeline(lines);
    world.write(before)?;
    call(replica.port, "CLIENT KILL TYPE master")?;
    world.write(&after)?;
    compare_replica(world, &replica)
}

/// Kills the leader or standalone server under test, and checks that its Redis replica resumes
/// without a second full synchronization.
pub fn resume_redis_replica(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let leader = world.site.leader()?;
    let nodes = &world.site.nodes;
    let replica = world.start_redis_replica(nodes[(leader + 1) % nodes.len()].port)?;
    let snapshots = || replica.log().matches("Finished with success").count();
    eventually("the first snapshot", || Ok(snapshots() == 1))?;
    if world.configuration.satisfies("topology=single") {
        let (before, after) = split_pipeline(lines);
        operation::kill(world, before)?;
        world.write(&after)?;
    } else {
        operation::failover(world, lines)?;
    }
    compare_replica(world, &replica)?;
    match snapshots() {
        1 => Ok(()),
        count => fail_with(format!("the replica has loaded {count} snapshots")),
    }
}

fn compare_replica(world: &mut TestEnvironment<'_>, replica: &Server) -> Result {
    // Let keys that are about to expire do so before detaching the replica, because a replica only
    // deletes expired keys when its primary tells it to.
    world.expected_contents()?;
    world.await_replica(&world.site.endpoint(), &Endpoint::for_server(replica))?;
    call(replica.port, "REPLICAOF NO ONE")?;
    require_no_refusal(replica)?;
    world.compare_with_model("the Redis that followed", &Endpoint::for_server(replica))
}

/// Replicates through a chain: from the deployment under test to Redis, and from there to another
/// Aryavarth server.
pub fn replicate_through_chain(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let middle = world.start_redis_replica(world.site.port())?;
    let (before, after) = split_pipeline(lines);
    world.write(before)?;
    let last = world
        .start_deployment_in(&world.new_temp_path("replica"), &world.standalone_configuration())?;
    call(last.port(), &format!("REPLICAOF 127.0.0.1 {}", middle.port))?;
    wait_for_initial_sync(last.port())?;
    world.write(&after)?;
    world.await_replica(&world.site.endpoint(), &last.endpoint())?;
    require_no_refusal(&middle)?;
    world.compare_with_model("the end of the chain", &last.endpoint())
}

/// Checks the replica's log for replicated commands that failed, because Redis only reports such
/// failures there.
fn require_no_refusal(replica: &Server) -> Result {
    match replica.log().lines().find(|line| line.contains("CRITICAL")) {
        Some(line) => fail_with(format!("the replica has refused a command: {line}")),
        None => Ok(()),
    }
}
