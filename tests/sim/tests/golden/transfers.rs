//! Tests that a leadership transfer of all shards continues after the meta group's leader fails.

use std::time::Duration;

use aryavarth_node::AdminRequest;
use aryavarth_replication::simulation::Host;
use aryavarth_sim::simulation::{LinkFault, MachineId};

use super::recovery::{assert_reply, run_script_lines, start_with_keys, wait_for_topology};

#[test]
fn a_long_transfer_continues_after_a_late_election() {
    let mut session = start_with_keys("!shards 16");
    run_script_lines(&mut session, "!start 2 3");
    wait_for_topology(&mut session, |table| table.matches("on 1 2 3").count() == 17);
    assert_reply(&mut session, "~!admin transfer all 2", "OK");
    wait_for_topology(&mut session, |table| !table.contains("shard 0 on 1 2 3, led by 2"));
    assert_reply(&mut session, "~!admin transfer 0 1", "OK");
    let links = (1..=3).flat_map(|from| (1..=3).map(move |to| (MachineId(from), MachineId(to))));
    let delay = LinkFault::Delay(Duration::from_millis(40));
    session.cluster().set_faults(links.map(|link| (link, delay)).collect());
    let (sender, outcome) = std::sync::mpsc::channel();
    session.cluster().inspect(MachineId(3), |server| {
        let node = server.node().unwrap().clone();
        let request = AdminRequest::Transfer { shard: None, to: 3 };
        Host::current().unwrap().spawn(async move {
            sender.send(node.send_admin_request(request).await).unwrap();
        });
    });
    run_script_lines(&mut session, "!sleep 5500ms");
    assert!(outcome.try_recv().is_err(), "the transfer is too short for this test");
    run_script_lines(&mut session, "!crash 1; !repair");
    wait_for_topology(&mut session, |table| {
        table.lines().rev().take(16).all(|line| line.ends_with("led by 3"))
    });
    run_script_lines(&mut session, "!sleep 500ms");
    outcome.try_recv().unwrap().unwrap();
}
