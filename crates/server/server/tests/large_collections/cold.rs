//! Runs the model-based tests with no pages in memory, so that requests miss records, are rolled
//! back, and are retried. Commands run individually, in pipelines, in transactions and in scripts.

use std::sync::Arc;

use aryavarth::disk::sim::SimDisk;
use aryavarth_server::start_with_disk;
use aryavarth_testkit::{Reply, TestServer, encode_request, quick_or_full};
use fastrand::Rng;

use crate::embedded::InProcessServer;
use crate::large_collections::step::ModelStep;
use crate::large_collections::{Test, check};

/// A script that runs the commands passed in `ARGV`, each preceded by its argument count.
const SCRIPT: &str = "local replies, at = {}, 1
    while at <= #ARGV do
        local last = at + tonumber(ARGV[at])
        replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, last))
        at = last + 1
    end
    return replies";

fn run_script(test: &mut Test, steps: &[ModelStep], context: &str) {
    let mut words: Vec<Vec<u8>> = ["EVAL", SCRIPT, "0"].map(Vec::from).into();
    for step in steps {
        words.push(step.arguments().len().to_string().into());
        words.extend(step.arguments());
    }
    match test.client.send_and_receive(&encode_request(&words), 1).pop() {
        Some(Reply::Array(replies)) => check(steps, &replies, context),
        other => panic!("{context}: {other:?}"),
    }
}

fn run(durability: &str, memory_budget: &str, seed: u64) {
    let disk = SimDisk::new();
    let mut random = Rng::with_seed(seed);
    let setup = TestServer::new().set("dir", "/store").set("segment-size", 256 << 10);
    let setup = setup.set("durability", durability).set("memory-budget", memory_budget);
    let mut test = Test::of(InProcessServer::start_with_launcher(setup, |config, sources| {
        start_with_disk(Arc::new(disk.clone()), config, sources)
    }));
    for round in 0..quick_or_full(50, 200) {
        let context = format!("{durability}, {memory_budget}, seed {seed}, round {round}");
        let steps = test.draw(&mut random);
        let has_script = steps.iter().any(|step| step.arguments()[0] == b"EVAL");
        disk.evict_pages();
        match random.u8(..4) {
            0 => test.run_transaction(&steps, &context),
            1 if !has_script => run_script(&mut test, &steps, &context),
            _ => test.run(&steps, &context),
        }
        if round % 50 == 49 {
            test.server.server().data.store_for_tests().compact().unwrap();
            disk.evict_pages();
            test.check_all(&context);
        }
    }
    assert!(test.server.server().stats.server_totals().disk_waits > quick_or_full(25, 100));
}

#[test]
fn requests_that_miss_records_take_effect_once() {
    run("os", "1", 20);
    run("always", "16kb", 21);
}
