//! Tests for authentication between nodes.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use aryavarth_replication::testing::SimStore;
use aryavarth_replication::{
    Certificates, ClusterId, Error, Incarnation, NodeConfig, NodeId, PeerRejection, Secret, Timing,
    Tls,
};
use aryavarth_topology::status::UnreachableCause;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;

use crate::harness::{Cluster, Process, SHARD, TIMEOUT, eventually, timing_without_timeouts};

async fn start(config: NodeConfig) -> Process {
    Process::start_on_sockets(config, SimStore::new(SHARD)).await
}

async fn hello(from: &Process, to: &Process) -> Result<aryavarth_replication::Identity, Error> {
    let node = from.node();
    let address = to.address();
    from.run(async move { node.fetch_identity(&address).await }).await
}

/// Returns the reason why the first node cannot connect to the second. `expected` is the node id
/// that the caller expects to find at the second node's address.
async fn diagnose(from: &Process, expected: u64, to: &Process) -> Option<UnreachableCause> {
    let node = from.node();
    let address = to.address();
    from.run(async move { node.diagnose_connection(NodeId(expected), &address, TIMEOUT).await })
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_finds_what_is_wrong_with_the_process_at_an_address() {
    let cluster = Cluster::start_with_sockets(1).await;
    let member = &cluster.processes[0];
    type Change = fn(&mut NodeConfig);
    let cases: [(Change, Option<UnreachableCause>); 7] = [
        (|_| {}, None),
        (|config| config.secret = Secret::parse(b"new\n---\nopen sesame").unwrap(), None),
        (|config| config.secret = Secret::new("guess"), Some(UnreachableCause::WrongSecret)),
        (|config| config.identity.cluster = ClusterId(2), Some(UnreachableCause::AnotherCluster)),
        (|config| config.identity.node = NodeId(9), Some(UnreachableCause::AnotherNode)),
        (
            |config| config.identity.incarnation = Incarnation(77),
            Some(UnreachableCause::AnotherDirectory),
        ),
        (|config| config.tls = Some(certificates().0), Some(UnreachableCause::TlsMismatch)),
    ];
    for (place, (change, expected)) in (3..).zip(cases) {
        let mut config = cluster.config(2);
        change(&mut config);
        config.listen = cluster.config(place).listen;
        let other = start(config).await;
        assert_eq!(diagnose(member, 2, &other).await, expected);
        let in_return = match expected {
            Some(UnreachableCause::AnotherNode) => continue,
            // If the probing node itself has the wrong data directory, its diagnosis must not blame
            // the member that it probed.
            Some(UnreachableCause::AnotherDirectory) => Some(UnreachableCause::Unknown),
            same => same,
        };
        assert_eq!(diagnose(&other, 1, member).await, in_return, "in the other direction");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_finds_whose_certificate_is_rejected() {
    let (ours, foreign) = certificates();
    let cluster = Cluster::on_sockets_with(1, Some(ours), timing_without_timeouts()).await;
    let member = &cluster.processes[0];
    let other = start(NodeConfig { tls: Some(foreign), ..cluster.config(2) }).await;
    assert_eq!(diagnose(member, 2, &other).await, Some(UnreachableCause::CertificateRejected));
    assert_eq!(
        diagnose(&other, 1, member).await,
        Some(UnreachableCause::ObserverCertificateRejected)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_nodes_are_refused_with_the_cause() {
    let cluster = Cluster::start_with_sockets(1).await;
    let member = &cluster.processes[0];
    let joining = start(cluster.config(2)).await;
    assert_eq!(hello(&joining, member).await.unwrap(), member.node().identity());
    drop(joining);

    type Change = fn(&mut NodeConfig);
    let cases: [(Change, PeerRejection); 4] = [
        (|config| config.secret = Secret::new("guess"), PeerRejection::WrongSecret),
        (|config| config.identity.cluster = ClusterId(2), PeerRejection::AnotherCluster),
        (|config| config.identity.incarnation = Incarnation(77), PeerRejection::AnotherIncarnation),
        (|config| config.identity.node = NodeId(1), PeerRejection::AnotherIncarnation),
    ];
    for (place, (change, expected)) in (3..).zip(cases) {
        let mut config = cluster.config(2);
        change(&mut config);
        // Use a fresh address so that earlier connections do not interfere.
        config.listen = cluster.config(place).listen;
        let stranger = start(config).await;
        match hello(&stranger, member).await {
            Err(Error::Refused(refusal)) => assert_eq!(refusal, expected),
            other => panic!("{expected:?}: {other:?}"),
        }
    }
}

/// An attacker who reaches the peer port without the secret opens many connections and sends
/// nothing.
#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_are_limited_and_nodes_can_still_connect() {
    let cluster = Cluster::start_with_sockets(1).await;
    let member = &cluster.processes[0];
    let address = member.address();
    let silent: Vec<TcpStream> = (0..600).map(|_| TcpStream::connect(&address).unwrap()).collect();
    silent.iter().for_each(|stream| stream.set_nonblocking(true).unwrap());
    let friend = start(cluster.config(2)).await;
    assert_eq!(hello(&friend, member).await.unwrap(), member.node().identity());
    let is_open = |mut stream: &TcpStream| {
        let read = stream.read(&mut [0]);
        read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    let bounded = || (silent.iter().filter(|stream| is_open(stream)).count() <= 128).then_some(());
    eventually(bounded).await.expect("far fewer files are open than connections were made");
    assert!(silent.iter().any(is_open), "only the timeout has closed them");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handshake_ends_after_five_cluster_timeouts() {
    let timing = Timing { unit: 100, ..timing_without_timeouts() };
    let cluster = Cluster::on_sockets_with(1, None, timing).await;
    let began = tokio::time::Instant::now();
    let mut stream = TcpStream::connect(cluster.processes[0].address()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    // Send only the first bytes of a TLS record.
    stream.write_all(&[22, 3, 1]).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    assert!(began.elapsed() >= Duration::from_millis(500));
}

/// A plain HTTP/2 client that skips the handshake must not be served.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_read_before_the_handshake() {
    let cluster = Cluster::start_with_sockets(1).await;
    let mut stream = TcpStream::connect(cluster.processes[0].address()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    let mut answer = Vec::new();
    // The node may close or reset the connection.
    let _ = stream.read_to_end(&mut answer);
    assert!(answer.len() < 16, "at most the alert of TLS: {answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unused_address_is_unreachable() {
    let cluster = Cluster::start_with_sockets(1).await;
    let member = &cluster.processes[0];
    let node = member.node();
    let asked = member.run(async move { node.fetch_identity("127.0.0.99:1").await }).await;
    assert!(matches!(asked, Err(Error::Unreachable { .. })), "{asked:?}");
    let node = member.node();
    let asked = member.run(async move { node.fetch_identity("no address").await }).await;
    assert!(matches!(asked, Err(Error::Unreachable { .. })), "{asked:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_wrong_secret_is_excluded() {
    let mut cluster = Cluster::start_with_sockets(3).await;
    cluster.put("k", "1").await;
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let (mut config, store) = cluster.kill((leader + 1) % 3);
    config.secret = Secret::new("guess");
    // Use short timeouts so that the node starts an election during the test.
    config.timing = Timing::for_local_tests();
    let stranger = Process::start_on_sockets(config, store).await;
    cluster.put("k", "2").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let records = stranger.records();
    assert_ne!(records.get(&b"k"[..]).map(Vec::as_slice), Some(&b"2"[..]), "nothing reaches it");
    let term = cluster.processes[cluster.leader().await].group().status().leadership.term;
    assert_eq!(stranger.group().status().leadership.term, term, "it cannot raise a term either");
    drop(stranger);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_node_is_refused() {
    let mut cluster = Cluster::start_with_sockets(3).await;
    for number in 0..20 {
        cluster.put(&format!("k{number}"), "1").await;
    }
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let (mut config, _) = cluster.kill((leader + 1) % 3);
    config.identity.incarnation = Incarnation(4711);
    let wiped = start(config).await;
    let node = wiped.node();
    wiped.run(async move { node.create_group(SHARD).await.unwrap() }).await;
    let member = &cluster.processes[cluster.leader().await];
    assert!(matches!(
        hello(&wiped, member).await,
        Err(Error::Refused(PeerRejection::AnotherIncarnation))
    ));
    cluster.put("after", "1").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.wait_for_convergence().await.len(), 21);
    assert!(wiped.records().is_empty(), "the leader does not talk to it");
    assert!(member.group().is_leader());
}

fn certificates() -> (Tls, Tls) {
    let authority = || {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    };
    let issue = |authority: &CertifiedIssuer<'_, KeyPair>| {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["peer.aryavarth".to_owned()]).unwrap();
        let certificate = params.signed_by(&key, authority).unwrap();
        Certificates {
            authorities: vec![authority.der().clone()],
            chain: vec![certificate.der().clone()],
            key: PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
        }
    };
    let ours = authority();
    let theirs = authority();
    let mut foreign = issue(&theirs);
    // The foreign node trusts our certificate authority, but its own certificate was issued by a
    // different one.
    foreign.authorities = vec![ours.der().clone()];
    let tls = |certificates| Tls::new(certificates).unwrap().with_peer_name("peer.aryavarth");
    (tls(issue(&ours)), tls(foreign))
}

#[tokio::test(flavor = "multi_thread")]
async fn with_certificates_only_nodes_with_a_valid_one_connect() {
    let (ours, foreign) = certificates();
    let cluster = Cluster::on_sockets_with(3, Some(ours), timing_without_timeouts()).await;
    cluster.put("k", "1").await;
    cluster.wait_for_convergence().await;
    let member = &cluster.processes[0];
    for (number, tls) in [(4, None), (5, Some(foreign))] {
        let stranger = start(NodeConfig { tls, ..cluster.config(number) }).await;
        let answer = hello(&stranger, member).await;
        let nowhere = matches!(answer, Err(Error::Unreachable { .. } | Error::Unanswered { .. }));
        assert!(nowhere, "{answer:?}");
    }
    let friend = start(cluster.config(6)).await;
    assert!(hello(&friend, member).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_leave_from_the_nodes_own_address() {
    let cluster = Cluster::start_with_sockets(3).await;
    cluster.put("k", "1").await;
    let sockets = || {
        let table = String::from_utf8(
            std::process::Command::new("cat").arg("/proc/net/tcp").output().ok()?.stdout,
        )
        .ok()?;
        let port = format!(":{:04X}", cluster.port);
        let outgoing: Vec<String> = table
            .lines()
            .filter_map(|line| {
                let mut words = line.split_whitespace().skip(1);
                let local = words.next()?;
                let remote = words.next()?;
                (remote.ends_with(&port) && words.next()? == "01").then(|| local.to_owned())
            })
            .collect();
        (!outgoing.is_empty()).then_some(outgoing)
    };
    let outgoing = eventually(sockets).await.expect("there are connections");
    for local in outgoing {
        let from = u32::from_str_radix(&local[..8], 16).unwrap().to_le_bytes();
        assert_eq!(from[..3], [127, 0, 0]);
        assert!((11..=13).contains(&from[3]), "{from:?}");
    }
}
