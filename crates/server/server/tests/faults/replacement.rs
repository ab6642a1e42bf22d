//! Tests that replacing all data is atomic: after any interruption, the server has either all the
//! old data or all the new data, and serves clients.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use aryavarth::Durability;
use aryavarth::disk::sim::SimDisk;
use aryavarth_testkit::{TIMEOUT, eventually, is_exhaustive, quick_or_full, sample};
use redis::{Connection, Pipeline, RedisResult};

use crate::machine::{SimDiskServer, error_code, run};

/// Returns the commands that create one version of the test dataset. Some keys exist in every
/// version, and others only in this one.
fn data(name: &str, strings: usize) -> Pipeline {
    let mut commands = redis::pipe();
    let library =
        format!("#!lua name={name}\nredis.register_function('f', function() return '{name}' end)");
    commands.cmd("FUNCTION").arg("LOAD").arg(library);
    commands.cmd("SELECT").arg(3).set_ex("both", name, 1000).set(name, 1);
    commands.cmd("SELECT").arg(0).rpush("large", vec![name.repeat(20); 1500]);
    for number in 0..strings {
        commands.set(format!("{name}:{number}"), name.repeat(300));
    }
    commands
}

/// Waits until the server has finished loading, and returns a summary of the data visible to
/// clients.
fn contents(machine: &SimDiskServer) -> String {
    let mut client = machine.client();
    eventually("the data is loaded", || {
        !run(&mut client, "DBSIZE").is_err_and(|error| error_code(&error) == "LOADING")
    });
    let reads = "DBSIZE,LLEN large,LINDEX large -1,STRLEN old:0,STRLEN new:0,FCALL f 0,FUNCTION DUMP,\
                 SELECT 3,DBSIZE,GET both,EXISTS old,EXISTS new";
    let replies: Vec<_> = reads.split(',').map(|line| run(&mut client, line)).collect();
    format!("{replies:?}")
}

fn filled(disk: &SimDisk, durability: Durability, data: &Pipeline) -> SimDiskServer {
    let machine = SimDiskServer::start(disk, durability);
    data.exec(&mut machine.client()).unwrap();
    machine.server().data.sync().unwrap();
    machine
}

fn contents_of(data: &Pipeline) -> String {
    contents(&filled(&SimDisk::new(), Durability::Os, data))
}

fn add(client: &mut Connection, data: &Pipeline) -> RedisResult<()> {
    redis::cmd("REPLACEDATA").arg("ADD").arg(data.get_packed_pipeline()).exec(client)
}

fn replace(client: &mut Connection, data: &Pipeline) -> RedisResult<()> {
    run(client, "REPLACEDATA BEGIN")?;
    add(client, data)?;
    run(client, "REPLACEDATA COMMIT").map(drop)
}

/// Waits until the server has no staged keys left and accepts deletes again.
fn await_clean(machine: &SimDiskServer) {
    let store = machine.server().data.store_for_tests();
    let mut client = machine.client();
    eventually("the replacement ends", || {
        let is_staged =
            store.keyspaces().iter().any(|it| it.name.starts_with("staged") && it.len > 0);
        !is_staged && run(&mut client, "DEL missing").is_ok()
    });
}

#[test]
fn a_crash_at_any_call_leaves_all_old_or_all_new_data() {
    let old = data("old", 20);
    let new = Arc::new(data("new", 30));
    let expected = [contents_of(&old), contents_of(&new)];
    let modes = [Durability::Os, Durability::Always];
    for durability in modes.into_iter().take(if is_exhaustive() { 2 } else { 1 }) {
        let mut outcomes = [0; 2];
        for call in sample(1.., 10) {
            let disk = SimDisk::new();
            let mut machine = filled(&disk, durability, &old);
            let mut client = machine.client();
            let new = Arc::clone(&new);
            disk.crash_at(disk.device_call_count() + call);
            let client = thread::spawn(move || replace(&mut client, &new).is_ok());
            eventually("an end or a crash", || client.is_finished() || disk.is_crashed());
            let has_crashed = disk.is_crashed();
            machine.stop();
            let is_acknowledged = client.join().unwrap();
            if !has_crashed {
                assert!(is_acknowledged);
                break;
            }
            let plans = disk.crash_plans();
            let step = if is_exhaustive() { 1 } else { plans.len() };
            for plan in plans.into_iter().skip(call as usize % step).step_by(step) {
                let machine = SimDiskServer::start(&disk.crashed_image(plan), durability);
                let found = contents(&machine);
                let which = expected.iter().position(|it| *it == found);
                let which = which.unwrap_or_else(|| panic!("call {call}, {plan:?}: {found}"));
                assert!(which == 1 || !is_acknowledged, "call {call}, {plan:?}: the old data");
                outcomes[which] += 1;
                await_clean(&machine);
            }
        }
        assert!(outcomes.iter().all(|count| *count > quick_or_full(0, 2)), "{outcomes:?}");
    }
}

#[test]
fn a_full_disk_leaves_all_old_or_all_new_data() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut noise = |length| Vec::from_iter(std::iter::repeat_with(|| random.u8(..)).take(length));
    let [mut short_values, mut long_value] = [(); 2].map(|()| data("new", 1));
    (0..400).for_each(|key| _ = short_values.set(key, noise(1000)));
    long_value.set("long", noise(400_000));
    let old = data("old", 20);
    for (new, keep) in [(&short_values, 0), (&short_values, 3600), (&long_value, 0)] {
        let expected = [contents_of(&old), contents_of(new)];
        let mut outcomes = [0; 2];
        for capacity in sample((700..2800).step_by(200), 4) {
            let disk = SimDisk::new();
            disk.set_capacity(capacity << 10);
            let machine = SimDiskServer::start_with(&disk, |it| {
                it.changes_keep.0 = Duration::from_secs(keep)
            });
            let mut client = machine.client();
            client.set_read_timeout(Some(TIMEOUT)).unwrap();
            old.exec(&mut client).unwrap();
            let error = replace(&mut client, new).err().map(|error| error.to_string());
            assert!(
                error.as_ref().is_none_or(|it| it.contains("disk")),
                "{capacity} KiB: {error:?}"
            );
            let which = usize::from(error.is_none());
            assert_eq!(contents(&machine), expected[which], "{capacity} KiB");
            outcomes[which] += 1;
            await_clean(&machine);
        }
        assert!(!outcomes.contains(&0), "{outcomes:?}");
    }
}

#[test]
fn an_empty_replacement_removes_the_old_data_from_a_full_disk() {
    let disk = SimDisk::new();
    let machine = filled(&disk, Durability::Always, &data("old", 1000));
    let mut client = machine.client();
    disk.fill();
    // These writes use up the space that the active segment has preallocated.
    let mut key = 0;
    for length in [10_000, 100, 1] {
        while run(&mut client, &format!("SET {key} {}", "x".repeat(length))).is_ok() {
            key += 1;
        }
    }
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    // The commit record contains the function libraries, so a long library forces the segment to
    // grow.
    let padding: String = std::iter::repeat_with(fastrand::alphanumeric).take(16_000).collect();
    let library = format!("#!lua name=a\nredis.register_function('f', function() end) --{padding}");
    replace(&mut client, redis::pipe().cmd("FUNCTION").arg("LOAD").arg(library)).unwrap();
    await_clean(&machine);
    assert_eq!(redis::cmd("DBSIZE").query::<u64>(&mut client).unwrap(), 0);
}

#[test]
fn a_server_with_fewer_databases_discards_uncommitted_data() {
    let disk = SimDisk::new();
    let machine = SimDiskServer::start(&disk, Durability::Always);
    let mut loader = machine.client();
    run(&mut loader, "REPLACEDATA BEGIN").unwrap();
    add(&mut loader, &data("new", 1)).unwrap();
    let image = disk.crashed_image(disk.crash_plans()[0]);
    await_clean(&SimDiskServer::start_with(&image, |config| config.databases = 2));
}

#[test]
fn new_data_that_is_refused_or_abandoned_leaves_the_old_data() {
    let machine = filled(&SimDisk::new(), Durability::Os, &data("old", 20));
    let old = contents(&machine);
    for line in [
        "FUNCTION LOAD garbage",
        "SADD large 1",
        "GETEX old:0",
        "SELECT 99",
        "FLUSHALL",
        "MOVE large 1",
    ] {
        let mut new = data("new", 20);
        let words: Vec<&str> = line.split(' ').collect();
        new.cmd(words[0]).arg(&words[1..]);
        replace(&mut machine.client(), &new).unwrap_err();
        assert_eq!(contents(&machine), old, "{line}");
        await_clean(&machine);
    }
    let mut loader = machine.client();
    run(&mut loader, "REPLACEDATA BEGIN").unwrap();
    add(&mut loader, &data("new", 20)).unwrap();
    assert_eq!(contents(&machine), old);
    assert_eq!(error_code(&run(&mut machine.client(), "SET a 1").unwrap_err()), "READONLY");
    drop(loader);
    await_clean(&machine);
    assert_eq!(contents(&machine), old);

    let mut silent = machine.client();
    for line in ["REPLACEDATA BEGIN", "RESET", "REPLACEDATA BEGIN", "CONFIG SET repl-timeout 1"] {
        run(&mut silent, line).unwrap();
    }
    await_clean(&machine);
    run(&mut silent, "REPLACEDATA COMMIT").unwrap_err();
    assert_eq!(contents(&machine), old);
}
