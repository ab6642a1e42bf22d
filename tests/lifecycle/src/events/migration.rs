//! Test events that migrate the data from a running server to a new deployment.

use aryavarth_resp::Value;

use crate::client::{Client, args_with_key, call, format_reply, split_args};
use crate::contents::DatabaseKey;
use crate::failure::{Result, eventually, fail_with};
use crate::process::{Server, address, free_port};
use crate::script::split_pipeline;
use crate::site::{DeploymentUnderTest, Endpoint};
use crate::world::TestEnvironment;

fn url(port: u16) -> String {
    format!("redis://{}", address(port))
}

fn catch_up(world: &TestEnvironment<'_>, site: &DeploymentUnderTest, port: u16) -> Result<String> {
    world.run_cli(&["migrate", &url(port), "--to", &site.address()])
}

/// Starts a new deployment that replicates from the server at `port`.
fn begin(world: &TestEnvironment<'_>, port: u16) -> Result<DeploymentUnderTest> {
    let site = world.start_deployment_in(&world.new_temp_path("site"), &world.configuration)?;
    catch_up(world, &site, port)?;
    Ok(site)
}

/// Completes the migration and switches the test to `site`. `port` must be the one passed to
/// `begin`.
fn finish(world: &mut TestEnvironment<'_>, site: DeploymentUnderTest, port: u16) -> Result {
    catch_up(world, &site, port)?;
    world.run_cli(&["migrate", "finish", "--to", &site.address()])?;
    world.site = site;
    Ok(())
}

pub fn migrate_from_redis(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let peer = world.start_redis_with_model_data()?;
    world.site.kill();
    let site = begin(world, peer.port)?;
    world.write_to(&Endpoint::for_server(&peer), lines)?;
    finish(world, site, peer.port)?;
    if Client::connect(peer.port)?.try_call("SET late 1")?.is_ok() {
        return fail_with("the old server accepts writes after the switch");
    }
    Ok(())
}

pub fn migrate_from_aryavarth(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let port = world.site.nodes[world.site.leader()?].port;
    let site = begin(world, port)?;
    world.write(lines)?;
    finish(world, site, port)
}

/// Migrates from a Sentinel-managed Redis, with a failover halfway through the writes.
pub fn migrate_from_sentinel(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let first = world.start_redis_with_model_data()?;
    let second = world.start_redis_replica(first.port)?;
    let mut sentinel = world.prepare_redis(&world.new_temp_path("sentinel"), "")?;
    let settings =
        format!("port {}\nsentinel monitor old 127.0.0.1 {} 1\n", sentinel.port, first.port);
    std::fs::write(sentinel.dir.with_extension("conf"), settings)?;
    sentinel.arguments.push("--sentinel".into());
    sentinel.start()?;
    world.site.kill();
    let site = begin(world, sentinel.port)?;
    let (before, after) = split_pipeline(lines);
    world.write_to(&Endpoint::for_server(&first), before)?;
    world.await_replica(&Endpoint::for_server(&first), &Endpoint::for_server(&second))?;
    let mut client = Client::connect(sentinel.port)?;
    eventually("a failover", || Ok(client.try_call("SENTINEL FAILOVER old")?.is_ok()))?;
    eventually("the new primary", || {
        let primary = client.call("SENTINEL MASTER old")?;
        Ok(format_reply(primary.field("port")) == second.port.to_string())
    })?;
    drop(first);
    world.write_to(&Endpoint::for_server(&second), &after)?;
    finish(world, site, sentinel.port)
}

/// Migrates from a Redis Cluster with two primaries. Half of the keys are written to that cluster
/// before the migration starts, and the other half while it runs.
pub fn migrate_from_cluster(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    world.site.kill();
    // A Redis Cluster has only database 0.
    let (keys, others): (Vec<DatabaseKey>, _) =
        world.expected_contents()?.keys.into_keys().partition(|it| it.0 == 0);
    let mut model = Client::connect(world.model.port)?;
    for (database, _) in others {
        model.pipeline_checked(
            &[&format!("SELECT {database}"), "FLUSHDB", "SELECT 0"].map(split_args),
        )?;
    }
    let primaries = start_cluster(world)?;
    let functions = model.call("FUNCTION DUMP")?;
    for primary in &primaries {
        let restore = args_with_key("FUNCTION RESTORE ?", functions.bytes().unwrap_or_default());
        Client::connect(primary.port)?.pipeline_checked(&[restore])?;
    }
    let (before, after) = keys.split_at(keys.len() / 2);
    copy_keys(&mut model, before, &primaries)?;
    let site = begin(world, primaries[1].port)?;
    copy_keys(&mut model, after, &primaries)?;
    finish(world, site, primaries[1].port)
}

fn start_cluster(world: &TestEnvironment<'_>) -> Result<Vec<Server>> {
    let mut primaries: Vec<Server> = Vec::new();
    for slots in ["0 8000", "8001 16383"] {
        let bus = free_port();
        let primary =
            world.start_empty_redis(&format!("cluster-enabled yes\ncluster-port {bus}"))?;
        call(primary.port, &format!("CLUSTER ADDSLOTSRANGE {slots}"))?;
        for other in &primaries {
            call(other.port, &format!("CLUSTER MEET 127.0.0.1 {} {bus}", primary.port))?;
        }
        primaries.push(primary);
    }
    for primary in &primaries {
        eventually("a Redis Cluster", || {
            let state = call(primary.port, "CLUSTER INFO")?;
            Ok(state.text().is_some_and(|it| it.contains("cluster_state:ok")))
        })?;
    }
    Ok(primaries)
}

fn copy_keys(model: &mut Client, keys: &[DatabaseKey], primaries: &[Server]) -> Result {
    let mut clients =
        primaries.iter().map(|it| Client::connect(it.port)).collect::<Result<Vec<_>>>()?;
    for (_, key) in keys {
        let found = model
            .pipeline_checked(&["PEXPIRETIME ?", "DUMP ?"].map(|it| args_with_key(it, key)))?;
        let deadline = if let Value::Integer(at @ 0..) = found[0] { at } else { 0 };
        let mut restore = args_with_key(&format!("RESTORE ? {deadline}"), key);
        restore.extend([found[1].bytes().unwrap_or_default().to_vec(), b"ABSTTL".to_vec()]);
        let slot = clients[0].pipeline_checked(&[args_with_key("CLUSTER KEYSLOT ?", key)])?;
        let owner = usize::from(matches!(slot[0], Value::Integer(8001..)));
        clients[owner].pipeline_checked(&[restore])?;
    }
    Ok(())
}

/// Migrates from a Redis with `import --from`, which copies the keys using ordinary client
/// commands.
pub fn import(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let peer = world.start_redis_with_model_data()?;
    world.write_to(&Endpoint::for_server(&peer), lines)?;
    let dir = world.new_temp_path("site");
    world.run_cli(&["--dir", &dir, "import", "--from", &url(peer.port)])?;
    world.replace_deployment(&dir)
}
