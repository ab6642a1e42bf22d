//! Tests the disk operations performed by `FLUSHALL`, which should be cheap because test fixtures
//! often run it after every test.

use aryavarth::Durability;
use aryavarth::disk::sim::{CallKind, CrashPlan, SimDisk};
use redis::Value;

use crate::machine::{SimDiskServer, run};

#[test]
fn a_flush_of_small_values_is_durable_without_a_new_manifest() {
    for durability in [Durability::Always, Durability::Os] {
        let disk = SimDisk::new();
        let machine = SimDiskServer::start(&disk, durability);
        let mut client = machine.client();
        let renames = || disk.trace().iter().filter(|call| call.kind == CallKind::Rename).count();
        let keys_after_power_cut = || {
            let machine =
                SimDiskServer::start(&disk.crashed_image(CrashPlan::LoseUnsynced), durability);
            run(&mut machine.client(), "DBSIZE").unwrap()
        };
        run(&mut client, "SET a 1").unwrap();
        run(&mut client, "WAITAOF 1 0 0").unwrap();
        assert_eq!(keys_after_power_cut(), Value::Int(1));
        let before = renames();
        run(&mut client, "FLUSHALL").unwrap();
        assert_eq!(renames(), before);
        assert_eq!(keys_after_power_cut(), Value::Int(0));
    }
}
