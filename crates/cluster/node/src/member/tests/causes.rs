//! Tests that nodes report why another node is unreachable and which certificates are expiring.

use super::harness::TestNode;
use super::lives::start_three_nodes;
use super::world::TestSimulation;
use crate::status::{ClusterCondition, HealthSummary, UnreachableCause};
use crate::{CertificateFile, ExpiringCertificate, StartupMode};

fn await_summary(
    place: &TestNode,
    what: &str,
    is: impl Fn(&HealthSummary) -> bool,
) -> HealthSummary {
    let summary = || place.running_node().member().known().summary.clone();
    place.world.eventually(what, || Some(summary()).filter(&is))
}

fn await_cause(place: &TestNode, node: u64, cause: UnreachableCause) -> HealthSummary {
    await_summary(place, &cause.to_string(), |summary| {
        summary.unreachable.iter().any(|it| it.node == node && it.cause == cause)
    })
}

#[test]
fn causes_are_known_without_a_majority_and_end_when_the_nodes_return() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = start_three_nodes(&world);
    places[0].kill();
    places[1].kill();
    await_cause(&places[2], 1, UnreachableCause::ConnectionRefused);
    await_cause(&places[2], 2, UnreachableCause::ConnectionRefused);
    for place in &mut places[..2] {
        place.start(StartupMode::Resume).unwrap();
    }
    await_summary(&places[2], "ok", |it| {
        it.state == ClusterCondition::Ok && it.unreachable.is_empty()
    });
}

#[test]
fn a_node_that_has_taken_the_address_of_another_is_reported() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = start_three_nodes(&world);
    places[1].kill();
    places[2].kill();
    places[1].peer = places[2].peer;
    places[1].start(StartupMode::Resume).unwrap();
    let summary = await_cause(&places[0], 3, UnreachableCause::AnotherNode);
    assert!(format!("{summary:?}").contains("a `peer-address` of its own"), "{summary:?}");
}

#[test]
fn a_certificate_is_a_notice_before_its_expiry_and_a_risk_afterwards() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let places = start_three_nodes(&world);
    let certificates = &places[2].running_node().host.certificates;
    for (has_expired, state) in [(false, ClusterCondition::Ok), (true, ClusterCondition::AtRisk)] {
        // Use an extreme value, because a peer can report an arbitrary expiry time.
        let expires = u64::MAX;
        let file = CertificateFile::Peer;
        *certificates.lock() = vec![ExpiringCertificate { file, expires, has_expired }];
        await_summary(&places[1], "the certificate is reported", |summary| {
            let mut problems = summary.problems.iter();
            summary.state == state && problems.any(|it| it.what.contains("peer-tls-cert-file"))
        });
    }
    certificates.lock().clear();
    await_summary(&places[1], "ok", |it| {
        it.state == ClusterCondition::Ok && it.problems.is_empty()
    });
}
