//! Tests the expiry and renewal of peer certificates, and the rotation of the certificate
//! authority, while the cluster serves requests.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use aryavarth_testkit::{TestCluster, TimeoutPreset, eventually};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, KeyUsagePurpose};

use crate::load::LoadGenerator;
use crate::unreachable_nodes::{
    add_admin_endpoint, await_no_problems, format_problems, http_get, wait_for_unreachable_report,
};

const YEAR: Duration = Duration::from_secs(365 * 86_400);

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    fn new() -> Authority {
        Authority::valid_until(4000)
    }

    fn valid_until(year: i32) -> Authority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Authority { issuer: Issuer::new(params, key), pem }
    }
}

/// The directory that holds the certificate and key files of all nodes in a cluster.
struct Files(PathBuf);

impl Files {
    fn write(&self, node: usize, kind: &str, text: &str) {
        std::fs::write(self.0.join(format!("{node}.{kind}")), text).unwrap();
    }

    /// Issues a certificate for a node's peer address with the lifetime given by `valid`.
    fn issue(&self, cluster: &TestCluster, node: usize, authority: &Authority, valid: Duration) {
        self.issue_for(
            cluster.peer_address(node).rsplit_once(':').unwrap().0,
            node,
            authority,
            valid,
        );
    }

    fn issue_for(&self, host: &str, node: usize, authority: &Authority, valid: Duration) {
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + now + valid;
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &authority.issuer).unwrap();
        self.write(node, "key", &key.serialize_pem());
        self.write(node, "pem", &certificate.pem());
    }

    fn trust(&self, node: usize, authorities: &[&Authority]) {
        let all: String = authorities.iter().map(|authority| authority.pem.as_str()).collect();
        self.write(node, "ca", &all);
    }
}

fn start(directory: &Path, authority: &Authority, valid: Duration) -> (TestCluster, Files) {
    let cluster = TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Shipped);
    let files = Files(directory.to_owned());
    for node in 0..3 {
        files.trust(node, &[authority]);
        files.issue(&cluster, node, authority, valid);
    }
    (cluster.with_peer_tls(directory).start_all(), files)
}

/// Sends `SIGHUP` to every node and waits until it has reloaded its certificates.
fn reload(cluster: &TestCluster) {
    let reloaded = "peer certificates reloaded";
    let before: Vec<usize> = (0..3).map(|node| cluster.count_in_log(node, reloaded)).collect();
    for (node, before) in before.into_iter().enumerate() {
        cluster.signal(node, "-HUP");
        cluster.await_log(node, reloaded, before + 1);
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_to_which_others_cannot_connect_does_not_join() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let cluster = TestCluster::new_unstarted(4, 4).with_timeouts(TimeoutPreset::Shipped);
    let files = Files(directory.path().to_owned());
    for node in 0..4 {
        files.trust(node, &[&authority]);
        files.issue(&cluster, node, &authority, YEAR);
    }
    // This certificate lets the new node connect to the others, but they cannot connect back
    // because it names the wrong host.
    files.issue_for("10.1.2.3", 3, &authority, YEAR);
    let mut cluster = cluster.with_peer_tls(directory.path());
    (0..3).for_each(|node| cluster.start_node(node));
    cluster.start_process(3);
    cluster.await_log(3, "cannot connect to the new node", 1);
    let nodes =
        |cluster: &TestCluster| cluster.status(0).unwrap()["nodes"].as_array().unwrap().len();
    assert_eq!(nodes(&cluster), 3);
    cluster.kill(3);
    files.issue(&cluster, 3, &authority, YEAR);
    cluster.start_node(3);
    cluster.await_healthy();
    assert_eq!(nodes(&cluster), 4);
}

/// Restarts a node, which forces new connections to and from all other nodes, and waits until the
/// cluster is healthy.
fn restart(cluster: &mut TestCluster, node: usize) {
    cluster.kill(node);
    cluster.start_node(node);
    cluster.await_healthy();
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn an_expired_certificate_is_named_and_renewed_while_the_nodes_run() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let begun = Instant::now();
    let valid = Duration::from_secs(30);
    let (mut cluster, files) = start(directory.path(), &authority, valid);
    let load = LoadGenerator::start(&cluster);
    for node in 0..3 {
        cluster.await_log(node, "certificate expires soon", 1);
    }
    std::thread::sleep((valid + Duration::from_secs(2)).saturating_sub(begun.elapsed()));
    cluster.await_log(0, "certificate has expired", 1);
    assert!(cluster.log(0).contains("0.pem"), "{}", cluster.log(0));
    cluster.await_status(1, "the status hides the expiry", |status| {
        status["state"] == "at-risk"
            && format_problems(status).matches("peer-tls-cert-file expired on").count() == 3
    });
    let id = cluster.node_id(2);
    // Established connections keep working after the certificates expire.
    load.await_replies(300);
    cluster.kill(2);
    cluster.start_process(2);
    // Both sides have an expired certificate, so the logged reason depends on which side verifies
    // first.
    let reasons = ["the peer's certificate expired on", "this node's expired certificate"];
    eventually("a reason is logged", || reasons.iter().any(|it| cluster.count_in_log(0, it) > 0));
    wait_for_unreachable_report(
        &cluster,
        0,
        id,
        "certificate-expired",
        "renew `peer-tls-cert-file`",
    );
    for node in 0..3 {
        files.issue(&cluster, node, &authority, YEAR);
    }
    reload(&cluster);
    await_no_problems(&cluster);
    load.await_replies(300);
    load.stop_and_verify(&cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn the_status_follows_each_reloaded_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let files = Files(directory.path().to_owned());
    let mut cluster = TestCluster::new_unstarted(3, 1).with_timeouts(TimeoutPreset::Shipped);
    for node in 0..3 {
        files.trust(node, &[&authority]);
        files.issue(&cluster, node, &authority, YEAR);
    }
    // Issue a certificate (`9.pem`) and a key (`9.key`) for the first node's client port.
    files.issue_for("localhost", 9, &authority, YEAR);
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let port = aryavarth_testkit::free_port(cluster.address(0).rsplit_once(':').unwrap().0);
    cluster.configure(0, &["--tls-port", &port.to_string(), "--tls-auth-clients", "no"]);
    cluster.configure(0, &["--tls-cert-file", &path("9.pem"), "--tls-key-file", &path("9.key")]);
    let admin = add_admin_endpoint(&mut cluster, 0);
    let mut cluster = cluster.with_peer_tls(directory.path()).start_all();
    let expect = |state: &str, remark: &str| {
        reload(&cluster);
        cluster.await_status(2, remark, |it| {
            it["state"] == state && format_problems(it).contains(remark)
        });
    };

    files.issue_for("localhost", 9, &authority, YEAR / 52);
    expect("ok", "in tls-cert-file expires on");
    files.issue_for("localhost", 9, &authority, Duration::ZERO);
    expect("at-risk", "in tls-cert-file expired on");
    assert!(http_get(&admin, "/status").contains(r#""expired":true"#));
    assert!(http_get(&admin, "/metrics").contains("aryavarth_certificate_warning_seconds{"));
    files.issue_for("localhost", 9, &authority, YEAR);

    // An expired certificate authority is reported only if the same file contains no valid one.
    let expired = Authority::valid_until(2001);
    files.trust(1, &[&expired]);
    expect("ok", "in peer-tls-ca-cert-file expired on");
    files.trust(1, &[&expired, &authority]);
    reload(&cluster);
    await_no_problems(&cluster);

    // If a node's certificate was issued for a different host, the node can still send heartbeats,
    // but it receives no log entries.
    let id = cluster.node_id(2);
    files.issue_for("10.1.2.3", 2, &authority, YEAR);
    cluster.kill(2);
    cluster.start_node(2);
    wait_for_unreachable_report(
        &cluster,
        0,
        id,
        "certificate-rejected",
        "a certificate for its peer address",
    );
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn the_certificate_authority_is_rotated_without_downtime() {
    let directory = tempfile::tempdir().unwrap();
    let old = Authority::new();
    let new = Authority::new();
    let (mut cluster, files) = start(directory.path(), &old, YEAR);
    let load = LoadGenerator::start(&cluster);
    (0..3).for_each(|node| files.trust(node, &[&old, &new]));
    reload(&cluster);
    restart(&mut cluster, 0);
    for node in 0..3 {
        files.issue(&cluster, node, &new, YEAR);
        cluster.signal(node, "-HUP");
        restart(&mut cluster, (node + 1) % 3);
    }
    (0..3).for_each(|node| files.trust(node, &[&new]));
    reload(&cluster);
    restart(&mut cluster, 1);
    // An invalid certificate file is rejected on reload, and the old certificate stays in use.
    files.write(0, "pem", "no certificate");
    cluster.signal(0, "-HUP");
    cluster.await_log(0, "the old ones stay in use", 1);
    restart(&mut cluster, 2);
    load.await_replies(300);
    load.stop_and_verify(&cluster);
}
