//! Tests that scripts are atomic across crashes: after recovery, either all of a script's writes
//! are present or none are.

use std::sync::Arc;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Durability, KvStore, Options};
use aryavarth_testkit::{is_exhaustive, quick_or_full, sample, sample_in_round};

use crate::machine::{DIRECTORY, SimDiskServer};

const STEPS: i64 = 20;
/// A script that writes three keys. Every third run takes long enough to be moved to its own
/// thread.
const SCRIPT: &str = "
redis.call('SET', KEYS[1], ARGV[1])
if ARGV[1] % 3 == 0 then
  local sum = 0
  for i = 1, 3000000 do sum = sum + i end
end
redis.call('SET', KEYS[2], redis.call('GET', KEYS[1]))
return redis.call('INCR', KEYS[3])";

fn number(store: &KvStore, key: &str) -> i64 {
    let value = store.get(key).unwrap();
    value.map_or(0, |value| String::from_utf8(value).unwrap().parse().unwrap())
}

/// Runs the scripts, crashes the machine at disk call number `call`, and checks recovery. Returns
/// whether the crash point was reached.
fn crash_at(call: u64) -> bool {
    let disk = SimDisk::new();
    let mut machine = SimDiskServer::start(&disk, Durability::Always);
    disk.crash_at(disk.device_call_count() + call);
    let mut client = machine.client();
    let mut acknowledged = 0;
    for step in 1..=STEPS {
        let mut script = redis::cmd("EVAL");
        script.arg(SCRIPT).arg(3).arg("left").arg("right").arg("runs").arg(step);
        match script.query::<i64>(&mut client) {
            Ok(runs) => assert_eq!(runs, step, "it ran twice"),
            Err(_) => break,
        }
        acknowledged = step;
    }
    let crashed = disk.is_crashed();
    machine.stop();
    if crashed {
        for plan in sample_in_round(disk.crash_plans(), 13, call) {
            let what = format!("call {call}, {plan:?}");
            let options = Options::default().disk(Arc::new(disk.crashed_image(plan)));
            let store = KvStore::open_with(DIRECTORY, options).unwrap();
            let [left, right, runs] = ["left", "right", "runs"].map(|key| number(&store, key));
            assert_eq!((left, right), (runs, runs), "{what}: half of a script");
            assert!((acknowledged..=acknowledged + 1).contains(&runs), "{what}: {runs}");
            store.close().unwrap();
        }
    }
    crashed
}

#[test]
fn a_script_is_atomic_across_a_crash() {
    let step = if is_exhaustive() { 1 } else { 9 };
    let crashes = sample((1..=200).step_by(step), 4).take_while(|call| crash_at(*call)).count();
    assert!(crashes > quick_or_full(0, 3), "only {crashes} crashes");
}
