//! Tests clusters under load whose disks are full or slow.

use std::collections::BTreeMap;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use aryavarth_testkit::cluster::Client;
use aryavarth_testkit::{
    Connection, Reply, TIMEOUT, TestCluster, TimeoutPreset, eventually, send_signal, wait_for_value,
};
use tempfile::NamedTempFile;

use crate::load::LoadGenerator;
use crate::small_disk::SmallDisk;

const BOUND: Duration = Duration::from_secs(20);

#[test]
#[ignore = "needs root"]
fn the_cluster_survives_a_full_disk_and_the_node_recovers_when_space_is_freed() {
    let cluster = TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Shipped);
    let disk = SmallDisk::mount(&cluster.store_path(1), 192);
    let cluster = cluster.start_all();
    let load = LoadGenerator::start(&cluster);
    load.wait_for_writes_to_all_keys(BOUND);
    for round in 0..2 {
        disk.fill();
        // A full disk has no visible effect until the log has to grow, so write large values.
        let mut filler = Client::with_short_timeouts(cluster.addresses());
        let value = "x".repeat(100_000);
        let before = cluster.count_in_log(1, "full");
        let begun = Instant::now();
        while cluster.count_in_log(1, "full") == before {
            assert!(
                begun.elapsed() < TIMEOUT,
                "in round {round} node 1 does not say that it is full"
            );
            for number in 0..8 {
                filler.send_request(&["SET", &format!("filler:{number}"), &value]);
            }
        }
        load.wait_for_writes_to_all_keys(BOUND);
        load.await_replies(200);
        disk.remove_ballast();
        cluster.await_healthy();
        load.wait_for_writes_to_all_keys(BOUND);
    }
    load.stop_and_verify(&cluster);
    drop(cluster);
    drop(disk);
}

/// Sends a command to the current leader for its key, retrying on every error except the `MISCONF`
/// error of a full disk.
fn ask_leader(
    cluster: &TestCluster,
    known: &mut BTreeMap<String, Connection>,
    words: &[&str],
) -> Reply {
    let mut address = cluster.address(0).to_owned();
    wait_for_value(&words[..2.min(words.len())].join(" "), || {
        let connection = match known.remove(&address) {
            Some(connection) => Ok(connection),
            None => Connection::open_with_short_timeout(&address),
        };
        let asked = connection.and_then(|mut connection| {
            let reply = connection.query(words)?;
            known.insert(address.clone(), connection);
            Ok(reply)
        });
        match asked {
            Ok(Reply::Error(error)) if error.starts_with("MOVED") => {
                address = error.rsplit(' ').next().unwrap().to_owned();
            }
            Ok(Reply::Error(error)) if !error.starts_with("MISCONF") => {}
            reply => return reply.ok(),
        }
        None
    })
}

/// The disks contain only the stores, so deleting keys is the only way to free space.
#[test]
#[ignore = "needs root"]
fn disks_that_are_full_at_the_same_time_are_emptied_by_deletes() {
    let cluster = TestCluster::new_unstarted(3, 2).with_timeouts(TimeoutPreset::Shipped);
    let disks: Vec<_> =
        (0..3).map(|node| SmallDisk::mount(&cluster.store_path(node), 48)).collect();
    let cluster = cluster.start_all();
    let mut known = BTreeMap::new();
    let mut ask = |words: &[&str]| ask_leader(&cluster, &mut known, words);
    let value = "x".repeat(10_000);
    let is_full = |reply: &Reply| matches!(reply, Reply::Error(_));
    for round in 0..2 {
        let mut stored = Vec::new();
        let mut refused = 0;
        for number in 0.. {
            let key = format!("filler:{number}");
            match is_full(&ask(&["SET", &key, &value])) {
                false => {
                    stored.push(key);
                    refused = 0;
                }
                true => refused += 1,
            }
            if refused == 100 {
                break;
            }
            if refused > 0 {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        assert!(stored.len() > 1500, "round {round}: only {} keys fit", stored.len());
        for key in &stored {
            assert_eq!(ask(&["GET", key]), Reply::Bulk(value.clone().into_bytes()), "{key}");
        }
        for start in 0..5 {
            for key in stored.iter().skip(start).step_by(5) {
                assert_eq!(ask(&["DEL", key]), Reply::Integer(1), "{key}");
            }
        }
        eventually(&format!("round {round}: writes resume"), || {
            !is_full(&ask(&["SET", "after", &value]))
        });
    }
    // Do not check the cluster's health here. If a node's replicas stopped before the keys were
    // deleted, its disk may still be too full to receive a snapshot.
    drop(cluster);
    drop(disks);
}

/// A guard that uses `strace` to delay a process's system calls until the guard is dropped.
pub struct SyscallDelay {
    strace: Child,
    log: NamedTempFile,
}

impl SyscallDelay {
    /// Delays each disk sync of a process by the given number of microseconds. Requires root and
    /// `strace`.
    pub fn delay_syncs(process: &str, micros: u32) -> SyscallDelay {
        let inject = format!("inject=fdatasync,fsync,msync:delay_exit={micros}");
        SyscallDelay::attach(&[
            "-f",
            "-e",
            "trace=fdatasync,fsync,msync",
            "-e",
            &inject,
            "-p",
            process,
        ])
    }

    /// Freezes these threads at their next system call, while the rest of their process keeps
    /// running.
    pub fn freeze_threads(threads: &[String]) -> SyscallDelay {
        let inject = format!("inject=all:delay_enter={}", u32::MAX);
        SyscallDelay::attach(&["-e", &inject, "-p", &threads.join(",")])
    }

    fn attach(arguments: &[&str]) -> SyscallDelay {
        let log = NamedTempFile::new().unwrap();
        let strace = Command::new("strace")
            .args(["-qq", "-o"])
            .arg(log.path())
            .args(arguments)
            .stdin(Stdio::null())
            .spawn();
        let mut strace = strace.expect("`strace` is installed");
        std::thread::sleep(Duration::from_millis(300));
        assert!(strace.try_wait().unwrap().is_none(), "`strace` ended");
        SyscallDelay { strace, log }
    }

    /// Waits until at least the given number of disk syncs have been delayed.
    fn await_held_up(&self, syncs: usize) {
        let log = || std::fs::read_to_string(self.log.path()).unwrap();
        eventually("syncs are delayed", || log().matches("(DELAYED)").count() >= syncs);
    }
}

impl Drop for SyscallDelay {
    fn drop(&mut self) {
        // Send `SIGINT`, because `strace` releases the traced process on a graceful exit but not
        // when it is killed.
        send_signal(&self.strace.id().to_string(), "-INT");
        let _ = self.strace.wait();
    }
}

#[test]
#[ignore = "needs root"]
fn the_cluster_keeps_serving_when_a_disk_is_slow() {
    let cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Shipped).start_all();
    let load = LoadGenerator::start(&cluster);
    load.wait_for_writes_to_all_keys(BOUND);
    // First slow down a node that is a follower for most shards, and then the node that leads the
    // most shards.
    let chief = cluster.busiest_leader();
    for node in [(chief + 1) % 3, chief] {
        let slowness = SyscallDelay::delay_syncs(&cluster.pid(node), 150_000);
        load.wait_for_writes_to_all_keys(BOUND);
        load.await_replies(100);
        slowness.await_held_up(10);
    }
    load.stop_and_verify(&cluster);
}
