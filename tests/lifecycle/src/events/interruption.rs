//! Events in which our processes are killed in the middle of their work.

use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth_resp::Value;

use super::following::{start_replicating, wait_for_replica_online};
use crate::client::{Client, call, format_reply, split_args};
use crate::contents::DatasetContents;
use crate::failure::{Result, eventually, fail_with, sleep_millis};
use crate::site::Endpoint;
use crate::world::TestEnvironment;

/// The key prefix for each concurrent writer's list and counter.
const WRITERS: [&str; 4] = ["{a}first", "{a}second", "{b}third", "{c}fourth"];

/// Kills the servers during concurrent transactions. Every acknowledged transaction must survive,
/// and those in flight must be applied completely or not at all.
pub fn kill_during_writes(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    world.write(&WRITERS.map(|name| format!("UNLINK {name}-list {name}-count")))?;
    let port = world.site.port();
    let total = AtomicUsize::new(0);
    let acknowledged = std::thread::scope(|scope| {
        let writers = WRITERS.map(|name| scope.spawn(|| write_until_failure(port, name, &total)));
        let waited = eventually("acknowledged writes", || {
            let have_ended = writers.iter().all(|writer| writer.is_finished());
            Ok(have_ended || total.load(Ordering::Relaxed) > 20 + lines.len())
        });
        world.site.kill();
        let counts = writers.map(|writer| writer.join().expect("a writer does not panic"));
        waited.map(|()| counts)
    })?;
    world.site.start()?;
    // Wait until writes are accepted again. A new leader settles the outcome of the in-flight
    // writes before it accepts new ones.
    world.site.await_writable()?;
    for (name, acknowledged) in WRITERS.into_iter().zip(acknowledged) {
        let found = format_reply(&call(port, &format!("LLEN {name}-list"))?).parse().unwrap_or(0);
        if !(acknowledged..=acknowledged + 1).contains(&found) {
            return fail_with(format!(
                "{name}: {acknowledged} writes acknowledged, and {found} found"
            ));
        }
        let commands = (0..found).flat_map(|number| transaction(name, number));
        Client::connect(world.model.port)?.send_sequentially(&commands.collect::<Vec<_>>())?;
    }
    Ok(())
}

fn transaction(name: &str, number: usize) -> [Vec<Vec<u8>>; 4] {
    ["MULTI", &format!("RPUSH {name}-list {number}"), &format!("INCR {name}-count"), "EXEC"]
        .map(split_args)
}

/// Sends transactions until one fails, and returns the number that were acknowledged.
fn write_until_failure(port: u16, name: &str, total: &AtomicUsize) -> usize {
    let Ok(mut client) = Client::connect(port) else { return 0 };
    let is_acknowledged = |number: &usize| {
        let replies = client.pipeline(&transaction(name, *number));
        total.fetch_add(1, Ordering::Relaxed);
        replies.is_ok_and(|it| matches!(it[3].elements(), [Value::Integer(_), Value::Integer(_)]))
    };
    (0..).take_while(is_acknowledged).count()
}

/// Kills both the primary and the replica under test while the replica is loading a snapshot.
/// Afterwards, its data must be either entirely old or entirely new.
pub fn kill_while_loading(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let old = world.expected_contents()?;
    let mut peer = world.start_redis_with_model_data()?;
    world.write_to(&Endpoint::for_server(&peer), lines)?;
    // Add filler keys, which make the snapshot take longer to load and ensure that the new data
    // differs from the old in every shard.
    let keys = || (0..240).map(|at| format!("{{{}}}ballast{at}", ["a", "b", "c"][at % 3]));
    let each = |line: &str| keys().map(|key| line.replace('?', &key)).collect::<Vec<_>>();
    world.write_to(&Endpoint::for_server(&peer), &each("SADD ? @members:0:150"))?;
    let new = world.expected_contents()?;
    call(world.site.port(), &format!("REPLICAOF 127.0.0.1 {}", peer.port))?;
    wait_for_replica_online(&peer)?;
    sleep_millis([0, 20, 60, 150, 400, 900][lines.len() % 6]);
    world.site.kill();
    peer.kill();
    world.site.start()?;
    world.site.promote()?;
    let found = DatasetContents::read(&world.site.endpoint(), &old)?;
    if found.keys.keys().any(|(_, key)| key.windows(7).any(|it| it == b"ballast")) {
        world.ensure_equal("our new data", &new, &found)?;
        return world.write(&each("UNLINK ?"));
    }
    world.ensure_equal("our old data", &old, &found)?;
    let removals: Vec<_> = each("UNLINK ?").iter().map(|line| split_args(line)).collect();
    Client::connect(world.model.port)?.send_sequentially(&removals)?;
    let peer = world.start_redis_with_model_data()?;
    start_replicating(world, &peer)?;
    world.await_replica(&Endpoint::for_server(&peer), &world.site.endpoint())?;
    world.site.promote()
}
