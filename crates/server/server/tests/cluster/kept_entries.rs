//! Tests that the entries retained at the end of a Raft log do not pin their segments indefinitely.

use aryavarth_testkit::eventually;

use crate::cost_table::execute;
use crate::replicated::{connect, leader_and_followers, start};

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn entries_of_the_idle_meta_group_do_not_keep_the_first_segment() {
    let cluster = start();
    let [leader, ..] = leader_and_followers(&cluster);
    let client = &mut connect(&cluster, leader);
    let folder = cluster.store_path(leader).join("segments");
    let disk_bytes = || -> u64 {
        let files = std::fs::read_dir(&folder).unwrap();
        files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
    };
    let first = folder.join("0000000001.seg");
    assert!(first.exists());
    let writes: Vec<_> = (0..1000).map(|number| format!("SET key {number:08000}")).collect();
    for _ in 0..28 {
        // Send the writes one at a time, because a pipeline would be batched into so few Raft
        // entries that all of them would be retained.
        writes.chunks(1).for_each(|write| execute(client, write));
        // Keep the log below 64 MB. Otherwise the Raft entries would count as old merely because
        // they are far from the end of the log.
        eventually("compaction does not keep up", || disk_bytes() < 52 << 20);
    }
    eventually("the first segment stays", || !first.exists());
}
