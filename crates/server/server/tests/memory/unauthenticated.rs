//! Tests how much memory is held by connections that never log in and never read their replies.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_node::StartupMode;
use aryavarth_testkit::{eventually, free_port};
use aryavarth_topology::{ReplicationFactor, Sharding};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::allocator::{self, MemoryPeaks};
use super::host::{MeasuredServer, parse_command};

/// Memory limit for each unauthenticated plaintext connection, in bytes, as documented in
/// docs/security.md.
const PLAIN: isize = 64 << 10;
/// Memory limit, in bytes, for an unauthenticated connection that a follower has tunneled to the
/// leader so that the login can be retried there. The limit applies to the combined usage of both
/// nodes.
const TUNNELLED: isize = 1 << 20;
const WITH_TLS: isize = 192 << 10;
/// Bytes that a worker thread needs for the request it is evaluating, regardless of its number of
/// connections.
const OF_THREAD: isize = 256 << 10;
const CONNECTIONS: isize = 16;
/// How long a write must block before the test concludes that the server has stopped reading.
const STALL: Duration = Duration::from_millis(100);

fn port() -> String {
    free_port("127.0.0.1").to_string()
}

fn connect(port: &str) -> TcpStream {
    let stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
    stream.set_write_timeout(Some(STALL)).unwrap();
    stream
}

/// Opens `count` connections and sends as much of `bytes` on each as the server accepts. Asserts
/// that the server stays within the per-connection memory limit, which `most` gives in bytes.
#[track_caller]
fn check<W: Write>(
    host: &MeasuredServer,
    count: isize,
    most: isize,
    open: impl Fn() -> W,
    bytes: &[u8],
) {
    let measure = || {
        // Wait for earlier connections to close, because they would otherwise free memory during
        // the measurement.
        eventually("all clients have left", || host.server().clients.count() == 0);
        allocator::measure(host.server(), || {
            let mut streams: Vec<W> = (0..count).map(|_| open()).collect();
            streams.iter_mut().for_each(|stream| drop(stream.write_all(bytes)));
            std::thread::sleep(STALL);
        })
    };
    let start = bytes[..20].escape_ascii();
    // Allow three attempts, because allocations by background work can inflate a measurement.
    let fits = |peaks: MemoryPeaks| peaks.allocated <= count * most + OF_THREAD;
    assert!((0..3).any(|_| fits(measure())), "{start}: {:?}", measure());
}

#[track_caller]
fn check_all<W: Write>(host: &MeasuredServer, most: isize, open: impl Fn() -> W) {
    let long = parse_command("HELLO 3").arg(vec![b'x'; 16_000]).to_resp_bytes();
    let many_words = [&b"a ".repeat(8000)[..], b"\r\n", &[b'x'; 16_000]].concat();
    check(host, CONNECTIONS, most, &open, &[long, many_words].concat());
    // Send enough requests for the replies to overflow the kernel's socket buffers.
    let flood = b"HELLO\r\n".repeat(2 << 20);
    check(host, 1, most, &open, &flood);
}

#[test]
fn an_unauthenticated_client_holds_little_memory_on_a_plain_port() {
    let _process = allocator::acquire_test_lock();
    let port = port();
    let host = MeasuredServer::start(&[("requirepass", "secret"), ("port", &port)]);
    check_all(&host, PLAIN, || connect(&port));
    check_all(&host, PLAIN, || {
        let stream = host.client().connection.into_inner();
        stream.set_write_timeout(Some(STALL)).unwrap();
        stream
    });
}

#[test]
fn an_unauthenticated_client_that_reads_gets_all_replies_and_can_log_in() {
    let _process = allocator::acquire_test_lock();
    let host = MeasuredServer::start(&[("requirepass", "secret")]);
    let pings = vec![parse_command("PING"); 1000];
    let requests = [&pings[..], &[parse_command("AUTH secret")], &pings].concat();
    assert_eq!(host.client().send_requests(&requests).unwrap().len(), requests.len());
}

#[test]
fn an_unauthenticated_client_holds_little_memory_with_tls() {
    let _process = allocator::acquire_test_lock();
    let port = port();
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let mut file = tempfile::NamedTempFile::new().unwrap();
    write!(file, "{}{}", identity.cert.pem(), identity.signing_key.serialize_pem()).unwrap();
    let path = file.path().to_str().unwrap();
    let host = MeasuredServer::start(&[
        ("requirepass", "secret"),
        ("tls-port", &port),
        ("tls-cert-file", path),
        ("tls-key-file", path),
        ("tls-auth-clients", "no"),
    ]);
    let mut roots = RootCertStore::empty();
    roots.add(identity.cert.der().clone()).unwrap();
    let config =
        Arc::new(ClientConfig::builder().with_root_certificates(roots).with_no_client_auth());
    // Send a `ClientHello` that declares 65,000 bytes but is never completed.
    let record = [&[22, 3, 1, 0x3e, 0x80, 1, 0, 0xfd, 0xe8][..], &[0; 15_996]].concat();
    check(&host, CONNECTIONS, WITH_TLS, || connect(&port), &record.repeat(4));
    check_all(&host, WITH_TLS, || {
        let name = "localhost".try_into().unwrap();
        let mut session = ClientConnection::new(Arc::clone(&config), name).unwrap();
        let mut stream = connect(&port);
        session.complete_io(&mut stream).unwrap();
        StreamOwned::new(session, stream)
    });
}

#[test]
fn an_unauthenticated_client_holds_little_memory_at_a_follower_and_its_sentinel_port() {
    let _process = allocator::acquire_test_lock();
    let mut secret = tempfile::NamedTempFile::new().unwrap();
    secret.write_all(b"VGhlIHNlY3JldCBvZiBhIHRlc3Qgb2YgbWVtb3J5IQ==").unwrap();
    let peers = [port(), port()].map(|port| format!("127.0.0.1:{port}"));
    let nodes = peers.each_ref().map(|peer| {
        let client = port();
        let sentinel = port();
        let start = match *peer == peers[0] {
            true => {
                StartupMode::Found { shards: Sharding::DEFAULT, factor: ReplicationFactor::One }
            }
            false => StartupMode::Join { member: peers[0].parse().unwrap() },
        };
        let settings = [
            ("replicated", "yes"),
            ("requirepass", "secret"),
            ("sentinel-password", "secret"),
            ("cluster-secret-file", secret.path().to_str().unwrap()),
            ("peer-address", peer),
            ("port", &client),
            ("sentinel-port", &sentinel),
        ];
        (MeasuredServer::start_node(&settings, start), client, sentinel)
    });
    let (follower, client, sentinel) = &nodes[1];
    let write = [parse_command("AUTH secret"), parse_command("SET k v")];
    eventually("the follower reaches the leader", || {
        follower.client().first_error(&write).is_none()
    });
    check_all(follower, PLAIN, || connect(sentinel));
    check_all(follower, PLAIN, || connect(client));
    let flood = [&b"AUTH wrong\r\n"[..], &b"HELLO\r\n".repeat(2 << 20)].concat();
    check(follower, 2, TUNNELLED, || connect(client), &flood);
}
