//! Lifecycle test events that push the server to its `maxmemory` and `memory-budget` limits.

use aryavarth_resp::Value;

use crate::arguments::expand_script_line;
use crate::client::{Client, args_with_key, call, format_reply, info, split_args};
use crate::contents::DatasetContents;
use crate::failure::{Result, eventually, fail_with, sleep_millis};
use crate::settings::MEMORY_LIMIT;
use crate::world::TestEnvironment;

const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];

/// Fills two segments with similar values and waits until one is compressed. The values are left in
/// place for later events.
pub fn trigger_compression(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    let session =
        |at: usize| (0..200).map(move |field| format!("field-{field}={:08};", at * field));
    let set = |at| format!("SET session{at} {}", session(at).collect::<String>());
    let is_cluster = world.configuration.satisfies("topology!=single");
    for first in (0..560).step_by(140) {
        world.write(&(first..first + 140).map(set).collect::<Vec<_>>())?;
        // Change a setting, so that each log segment also contains an entry from the cluster's
        // metadata Raft group, which is otherwise rarely written.
        if is_cluster {
            world.site.configure(&format!("CONFIG SET raft-log-keep {}", 1_000_000 + first))?;
        }
    }
    world.write(lines)?;
    // Purge the Raft logs, because compaction skips a segment while it still holds their entries.
    if is_cluster {
        world.site.configure("CONFIG SET raft-log-keep 0")?;
    }
    eventually("a segment to be compressed", || {
        Ok(info(world.site.port(), "aryavarth_compressed_bytes")? != "0")
    })?;
    if is_cluster { world.site.configure("CONFIG SET raft-log-keep 100000000") } else { Ok(()) }
}

/// Repeatedly writes and deletes data until twice the memory limit has been written in total. This
/// must not cause any key to be evicted or any write to be rejected.
pub fn write_and_delete_keys(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let mut round: Vec<String> =
        (0..4).map(|at| format!("HSET churn @pairs:{at}00:100:5000")).collect();
    round.push("DEL churn".into());
    (0..8).try_for_each(|_| world.write(&round))
}

/// Checks that the data, which includes many short elements, fits when `maxmemory` is set to the
/// memory that the reference server needs for it.
pub fn check_data_fits_maxmemory(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    world.write(lines)?;
    let keys = || (0..12).map(|at| format!("{}fit{at}", TAGS[at % 3]));
    let fill = keys().map(|key| format!("RPUSH {key} @numbers:0:8000 ; EXPIRE {key} 50000"));
    world.write(&fill.collect::<Vec<_>>())?;
    let needed = info(world.model.port, "used_memory")?;
    world.site.configure(&format!("CONFIG SET maxmemory {needed}"))?;
    world.write(&TAGS.map(|tag| format!("SET {tag}marker 0")))?;
    sleep_millis(300);
    world.compare_with_model("our data at the limit", &world.site.endpoint())?;
    world.site.configure(&format!("CONFIG SET maxmemory {MEMORY_LIMIT}"))?;
    world.write(&keys().map(|key| format!("DEL {key}")).collect::<Vec<_>>())
}

/// Pushes both the deployment under test and the reference server above `maxmemory`. They must
/// reject the same commands, and still run the commands and transactions that only read or consume
/// data.
pub fn run_commands_above_maxmemory(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    const FILL: [&str; 3] = [
        "DEL {a}jobs {a}due {a}events ; RPUSH {a}jobs @members:0:300 ; ZADD {a}due @scored:0:300",
        "XADD {a}events 1-1 f v ; XADD {a}events 1-2 f v ; XADD {a}events 1-3 f v",
        "XGROUP CREATE {a}events group 0",
    ];
    const CONSUME: [&str; 6] = [
        "LPOP {a}jobs ; LTRIM {a}jobs 0 199 ; ZPOPMIN {a}due ; RPUSH {a}jobs refused",
        "XREADGROUP GROUP group consumer COUNT 2 STREAMS {a}events >",
        "MULTI ; LLEN {a}jobs ; ZCARD {a}due ; EXEC",
        "MULTI ; XACK {a}events group 1-1 ; XTRIM {a}events MAXLEN 2 ; DEL {a}due ; EXEC",
        "MULTI ; LPOP {a}jobs ; RPUSH {a}jobs refused ; EXEC",
        "EVAL @script 1 {a}jobs RPOP {a}jobs",
    ];
    let set_limit = |bytes: usize| {
        let line = format!("CONFIG SET maxmemory {bytes}");
        call(world.model.port, &line)?;
        world.site.configure(&line)?;
        eventually("the new limit to apply", || {
            let reply = world.site.endpoint().connect()?.try_call("SET {a}absent 1 XX")?;
            Ok(format_reply(&reply).starts_with("OOM") == (bytes > 0))
        })
    };
    world.write(lines)?;
    world.write(&FILL.map(String::from))?;
    set_limit(1)?;
    world.write(&CONSUME.map(String::from))?;
    set_limit(0)
}

/// Writes more than the memory limit. Each key must then be intact or, if the eviction policy
/// allows it, completely gone.
pub fn exceed_maxmemory(world: &mut TestEnvironment<'_>, lines: &[String]) -> Result {
    const FILLERS: usize = 3000;
    world.write(lines)?;
    let endpoint = world.site.endpoint();
    let policy = world.configuration.choice("maxmemory");
    let mut wanted = world.expected_contents()?;
    // The oldest filler keys get the longest TTLs, which distinguishes eviction by TTL from
    // eviction by age.
    let filler = |at: usize| format!("{}filler{at}", TAGS[at % 3]);
    let mut client = endpoint.connect()?;
    let mut refused = 0;
    for first in (0..FILLERS).step_by(20) {
        let line = |at| format!("SET {} @bytes:4000 EX {}", filler(at), 9000 - 2 * at);
        let lines = (first..first + 20).map(line).collect::<Vec<_>>().join(" ; ");
        for reply in client.pipeline(&expand_script_line(&lines, world.model.port)?)? {
            match reply {
                Value::Error(error) if error.code() == "OOM" => refused += 1,
                reply if reply.is_ok() => {}
                reply => {
                    return fail_with(format!("a filler was refused: {}", format_reply(&reply)));
                }
            }
        }
    }
    if (policy == "noeviction") != (refused > 0) {
        return fail_with(format!("{refused} writes above the limit were refused with {policy}"));
    }
    let each = |command: &str| {
        (0..FILLERS).map(|at| split_args(&format!("{command} {}", filler(at)))).collect::<Vec<_>>()
    };
    let mut lengths = Vec::new();
    eventually("the data to fall to the limit", || {
        lengths = client.pipeline_checked(&each("STRLEN"))?.iter().map(format_reply).collect();
        Ok(lengths.iter().filter(|it| *it != "0").count() * 4000 <= MEMORY_LIMIT * 11 / 10)
    })?;
    if let Some(length) = lengths.iter().find(|it| *it != "0" && *it != "4000") {
        return fail_with(format!("a value of 4000 bytes has {length}"));
    }
    // Tolerate the eviction of a few long-lived keys. Redis could evict them too, because it
    // chooses keys by sampling.
    let kept = lengths[..200].iter().filter(|it| *it != "0").count();
    if policy == "volatile-ttl" && kept < 150 {
        return fail_with(format!(
            "volatile-ttl has kept {kept} of the 200 fillers that live longest"
        ));
    }
    client.pipeline_checked(&each("UNLINK"))?;
    let found = DatasetContents::read(&endpoint, &wanted)?;
    let mut model = Client::connect(world.model.port)?;
    for (name, entry) in wanted.keys.clone() {
        let is_volatile = entry.deadlines.contains_key(&None);
        let may_go =
            policy.starts_with("allkeys") || (policy.starts_with("volatile") && is_volatile);
        if may_go && !found.keys.contains_key(&name) {
            model.pipeline_checked(&[
                split_args(&format!("SELECT {}", name.0)),
                args_with_key("DEL ?", &name.1),
            ])?;
            wanted.keys.remove(&name);
        }
    }
    world.ensure_equal("our data after eviction", &wanted, &found)
}
