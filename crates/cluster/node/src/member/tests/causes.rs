//! Tests that nodes report why another node is unreachable and which certificates are expiring.

use super::harness::Place;
use super::lives::three;
use super::world::World;
use crate::status::{Cause, Condition, Summary};
use crate::{CertificateFile, ExpiringCertificate, Start};

fn await_summary(place: &Place, what: &str, is: impl Fn(&Summary) -> bool) -> Summary {
    let summary = || place.running().member().known().summary.clone();
    place.world.eventually(what, || Some(summary()).filter(&is))
}

fn await_cause(place: &Place, node: u64, cause: Cause) -> Summary {
    await_summary(place, &cause.to_string(), |summary| {
        summary.unreachable.iter().any(|it| it.node == node && it.cause == cause)
    })
}

#[test]
fn causes_are_known_without_a_majority_and_end_when_the_nodes_return() {
    let world = World::new();
    let _entered = world.enter();
    let mut places = three(&world);
    places[0].kill();
    places[1].kill();
    await_cause(&places[2], 1, Cause::ConnectionRefused);
    await_cause(&places[2], 2, Cause::ConnectionRefused);
    for place in &mut places[..2] {
        place.start(Start::Resume).unwrap();
    }
    await_summary(&places[2], "ok", |it| it.state == Condition::Ok && it.unreachable.is_empty());
}

#[test]
fn a_node_that_has_taken_the_address_of_another_is_reported() {
    let world = World::new();
    let _entered = world.enter();
    let mut places = three(&world);
    places[1].kill();
    places[2].kill();
    places[1].peer = places[2].peer;
    places[1].start(Start::Resume).unwrap();
    let summary = await_cause(&places[0], 3, Cause::AnotherNode);
    assert!(format!("{summary:?}").contains("a `peer-address` of its own"), "{summary:?}");
}

#[test]
fn a_certificate_is_a_notice_before_its_expiry_and_a_risk_afterwards() {
    let world = World::new();
    let _entered = world.enter();
    let places = three(&world);
    let certificates = &places[2].running().host.certificates;
    for (has_expired, state) in [(false, Condition::Ok), (true, Condition::AtRisk)] {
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
    await_summary(&places[1], "ok", |it| it.state == Condition::Ok && it.problems.is_empty());
}
