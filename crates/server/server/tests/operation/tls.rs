//! Tests client connections over TLS.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_os::signals::Signal;
use aryavarth_testkit::eventually;
use redis::{ClientTlsConfig, Commands, TlsCertificates};
use rustls::version::{TLS12, TLS13};
use rustls::{ALL_VERSIONS, ClientConfig, ClientConnection, StreamOwned};

use super::certificates::{CertificateAuthority, Identity, TlsTestFiles, tls_client_config};
use super::service::{Service, assert_reply, connect, is_closed, write};

const PING: &str = "*1\r\n$4\r\nPING\r\n";
const PONG: &str = "+PONG\r\n";

type Stream = StreamOwned<ClientConnection, TcpStream>;

/// A server with TLS enabled, together with its certificate files and the authority that signed
/// them.
struct Secure {
    service: Service,
    files: TlsTestFiles,
    authority: CertificateAuthority,
}

impl Secure {
    fn start(settings: &[(&str, &str)]) -> Secure {
        let authority = CertificateAuthority::new();
        let files = TlsTestFiles::new(&authority.issue_certificate(), &authority);
        let service = start(&files, settings).unwrap();
        Secure { service, files, authority }
    }

    fn open(&self, config: Arc<ClientConfig>) -> Stream {
        open(self.service.tls_port, config)
    }

    /// Returns a client configuration that supports all TLS versions and presents no certificate.
    fn plain(&self) -> Arc<ClientConfig> {
        tls_client_config(&self.authority, None, ALL_VERSIONS)
    }

    fn redis(&self, identity: Option<&Identity>) -> redis::Connection {
        let certificates = TlsCertificates {
            client_tls: identity.map(|identity| ClientTlsConfig {
                client_cert: identity.certificate.clone().into_bytes(),
                client_key: identity.key.clone().into_bytes(),
            }),
            root_cert: Some(self.authority.pem.clone().into_bytes()),
        };
        let address = format!("rediss://127.0.0.1:{}", self.service.tls_port);
        let client = redis::Client::build_with_tls(address, certificates).unwrap();
        client.get_connection().unwrap()
    }
}

fn start(
    files: &TlsTestFiles,
    others: &[(&str, &str)],
) -> Result<Service, aryavarth_server::Error> {
    let settings = files.settings(others);
    let settings: Vec<(&str, &str)> =
        settings.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    Service::try_start(&settings)
}

fn open(port: u16, config: Arc<ClientConfig>) -> Stream {
    let session = ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap();
    StreamOwned::new(session, connect(port))
}

/// Returns whether the server answers a `PING` on this connection.
fn is_served(stream: &mut Stream) -> bool {
    let mut reply = [0; PONG.len()];
    let asked = stream.write_all(PING.as_bytes()).and_then(|()| stream.read_exact(&mut reply));
    asked.is_ok() && reply == PONG.as_bytes()
}

const NO_CERTIFICATES: [(&str, &str); 1] = [("tls-auth-clients", "no")];

#[test]
fn tls_1_2_and_1_3_are_supported_unless_restricted() {
    let secure = Secure::start(&NO_CERTIFICATES);
    for version in [&TLS12, &TLS13] {
        let mut stream = secure.open(tls_client_config(&secure.authority, None, &[version]));
        assert!(is_served(&mut stream), "{version:?}");
        assert_eq!(stream.conn.protocol_version(), Some(version.version));
    }
    secure.service.set("tls-protocols", "TLSv1.3").unwrap();
    assert!(!is_served(&mut secure.open(tls_client_config(&secure.authority, None, &[&TLS12]))));
    assert!(is_served(&mut secure.open(tls_client_config(&secure.authority, None, &[&TLS13]))));
}

#[test]
fn certificates_of_clients_are_asked_for_as_the_settings_say() {
    let other = CertificateAuthority::new();
    for (asked, without, with, strange) in
        [("yes", false, true, false), ("optional", true, true, false), ("no", true, true, true)]
    {
        let secure = Secure::start(&[("tls-auth-clients", asked)]);
        let known = secure.authority.issue_certificate();
        let unknown = other.issue_certificate();
        for version in [&TLS12, &TLS13] {
            let serves = |identity| {
                is_served(&mut secure.open(tls_client_config(
                    &secure.authority,
                    identity,
                    &[version],
                )))
            };
            assert_eq!(serves(None), without, "{asked} {version:?}");
            assert_eq!(serves(Some(&known)), with, "{asked} {version:?}");
            assert_eq!(serves(Some(&unknown)), strange, "{asked} {version:?}");
        }
        let mut redis = secure.redis(Some(&known));
        redis.set::<_, _, ()>("k", "v").unwrap();
        assert_eq!(redis.get::<_, String>("k").unwrap(), "v");
    }
}

#[test]
fn a_failed_handshake_does_not_affect_other_clients() {
    let secure = Secure::start(&NO_CERTIFICATES);
    let mut stream = secure.open(secure.plain());
    assert!(is_served(&mut stream));
    let stranger = tls_client_config(&CertificateAuthority::new(), None, ALL_VERSIONS);
    assert!(!is_served(&mut secure.open(stranger)));
    assert!(is_served(&mut stream));
}

#[test]
fn reloaded_certificates_apply_to_new_connections_unless_invalid() {
    let secure = Secure::start(&NO_CERTIFICATES);
    let shown = |secure: &Secure| {
        let mut stream = secure.open(secure.plain());
        assert!(is_served(&mut stream));
        stream.conn.peer_certificates().unwrap()[0].clone().into_owned()
    };
    let mut old = secure.open(secure.plain());
    assert!(is_served(&mut old));

    let second = secure.authority.issue_certificate();
    secure.files.write_identity(&second);
    secure.service.server().handle_signal(Signal::Reload);
    assert_eq!(shown(&secure), second.der());

    // Setting `tls-cert-file` reloads the file, even if the path is unchanged.
    let third = secure.authority.issue_certificate();
    secure.files.write_identity(&third);
    let path = secure.files.certificate_path().display().to_string();
    secure.service.set("tls-cert-file", &path).unwrap();
    assert_eq!(shown(&secure), third.der());

    write(&secure.files.key_path(), &second.key);
    let refused = secure.service.set("tls-cert-file", &path).unwrap_err().to_string();
    let key = secure.files.key_path().display().to_string();
    assert_eq!(
        refused,
        format!(
            "ERR CONFIG SET failed (possibly related to argument 'tls-key-file') - \
             {key}: not the key of the certificate in {path}"
        )
    );
    secure.service.server().handle_signal(Signal::Reload);
    write(&secure.files.certificate_path(), "nothing");
    secure.service.server().handle_signal(Signal::Reload);
    assert_eq!(shown(&secure), third.der());
    assert!(is_served(&mut old));
}

#[test]
fn a_server_does_not_start_on_wrong_files_and_says_which() {
    let authority = CertificateAuthority::new();
    let files = TlsTestFiles::new(&authority.issue_certificate(), &authority);
    let refusal = |files: &TlsTestFiles| start(files, &[]).err().unwrap().to_string();
    let certificate = files.certificate_path();
    let key = files.key_path();
    let ca = files.ca_path();

    write(&ca, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
    assert!(refusal(&files).starts_with(&format!("{}: holds a certificate", ca.display())));
    write(&ca, "");
    let missing = format!("{}: no certificate in PEM is in it", ca.display());
    assert_eq!(refusal(&files), missing);
    write(&key, &authority.issue_certificate().key);
    let stranger =
        format!("{}: not the key of the certificate in {}", key.display(), certificate.display());
    write(&ca, &authority.pem);
    assert_eq!(refusal(&files), stranger);
    write(&key, &authority.issue_certificate().certificate);
    assert!(refusal(&files).contains("server.key: no private key without a password in PEM"));
    write(&certificate, "-----BEGIN CERTIFICATE-----\nAAAA\n");
    assert!(refusal(&files).contains("server.crt: not PEM: "));
    rustix::fs::unlink(&certificate).unwrap();
    assert!(refusal(&files).contains("server.crt: cannot be read: No such file"));
}

#[test]
fn an_expired_certificate_is_loaded_and_its_expiry_reported() {
    let authority = CertificateAuthority::new();
    let files = TlsTestFiles::new(&authority.issue_expired_certificate(), &authority);
    let service = start(&files, &NO_CERTIFICATES).unwrap();
    // The server must report the certificate's expiry date, 2020-01-01.
    let ends = service.server().tls.certificate_expiries().all();
    let own = ends.iter().find(|(setting, _)| *setting == "tls-cert-file");
    assert_eq!(own.map(|(_, expiry)| expiry.at), Some(Duration::from_secs(1_577_836_800)));
}

#[test]
fn large_values_go_both_ways() {
    let secure = Secure::start(&NO_CERTIFICATES);
    let mut redis = secure.redis(None);
    let mut value = vec![0; 10 << 20];
    fastrand::Rng::with_seed(1).fill(&mut value);
    for _ in 0..3 {
        redis.set::<_, _, ()>("large", &value).unwrap();
        assert!(redis.get::<_, Vec<u8>>("large").unwrap() == value);
    }
}

#[test]
fn a_slow_reader_gets_all_replies() {
    let secure = Secure::start(&NO_CERTIFICATES);
    let value = "x".repeat(1 << 20);
    secure.redis(None).set::<_, _, ()>("k", &value).unwrap();
    for version in [&TLS12, &TLS13] {
        let mut stream = secure.open(tls_client_config(&secure.authority, None, &[version]));
        let count = 24;
        stream.write_all("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".repeat(count).as_bytes()).unwrap();
        let expected = count * (value.len() + format!("${}\r\n\r\n", value.len()).len());
        let mut have = 0;
        let mut bytes = vec![0; 48 << 10];
        let mut reads = 0;
        while have < expected {
            have += stream.read(&mut bytes).unwrap();
            reads += 1;
            // Pause occasionally, long enough for all buffers between the server and the client to
            // fill up.
            if reads % 200 == 0 {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        assert_eq!(have, expected);
        assert!(is_served(&mut stream));
    }
}

#[test]
fn requests_sent_before_a_half_close_are_answered() {
    let secure = Secure::start(&NO_CERTIFICATES);
    let count = 10_000;
    let request = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
    let requests = request.repeat(count);
    let replies = "+OK\r\n$1\r\nv\r\n".repeat(count);
    for version in [&TLS12, &TLS13] {
        let mut stream = secure.open(tls_client_config(&secure.authority, None, &[version]));
        stream.write_all(requests.as_bytes()).unwrap();
        stream.conn.send_close_notify();
        stream.conn.complete_io(&mut stream.sock).unwrap();
        let mut answered = Vec::new();
        stream.read_to_end(&mut answered).unwrap();
        assert!(answered == replies.as_bytes(), "{} bytes", answered.len());
    }
    // Repeat the check without TLS, and with a TLS client that closes without sending
    // `close_notify`.
    let mut stream = secure.service.connect();
    stream.write_all(requests.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut answered = Vec::new();
    stream.read_to_end(&mut answered).unwrap();
    assert!(answered == replies.as_bytes());
    let mut stream = secure.open(secure.plain());
    stream.write_all(requests.as_bytes()).unwrap();
    stream.sock.shutdown(Shutdown::Write).unwrap();
    let mut answered = Vec::new();
    stream.read_to_end(&mut answered).unwrap();
    assert!(answered == replies.as_bytes());
    eventually("all have gone", || secure.service.server().clients.count() == 0);
}

#[test]
fn a_handshake_may_come_byte_by_byte() {
    let secure = Secure::start(&NO_CERTIFICATES);
    let mut session =
        ClientConnection::new(secure.plain(), "localhost".try_into().unwrap()).unwrap();
    let mut hello = Vec::new();
    session.write_tls(&mut hello).unwrap();
    let mut tcp = connect(secure.service.tls_port);
    tcp.set_nodelay(true).unwrap();
    for byte in hello {
        tcp.write_all(&[byte]).unwrap();
    }
    assert_reply(&mut StreamOwned::new(session, tcp), PING, PONG);
}

#[test]
fn an_incomplete_handshake_times_out() {
    let secure = Secure::start(&NO_CERTIFICATES);
    let mut known = secure.open(secure.plain());
    assert!(is_served(&mut known));
    assert_reply(&mut secure.service.connect(), "CONFIG SET auth-timeout 300ms\r\n", "+OK\r\n");
    // One client sends nothing, and the other sends only the start of a handshake.
    let mut silent = connect(secure.service.tls_port);
    let mut slow = connect(secure.service.tls_port);
    slow.write_all(&[0x16, 0x03, 0x01, 0x02, 0x00]).unwrap();
    assert!(is_closed(&mut silent) && is_closed(&mut slow));
    std::thread::sleep(Duration::from_millis(300));
    assert!(is_served(&mut known));
}

#[test]
fn auth_timeout_applies_only_if_a_login_is_required() {
    let service = Service::start(&[("auth-timeout", "300ms"), ("requirepass", "secret")]);
    let mut stream = service.connect();
    stream.write_all(PING.as_bytes()).unwrap();
    assert!(is_closed(&mut stream));
    let service = Service::start(&[("auth-timeout", "100ms")]);
    let mut stream = service.connect();
    std::thread::sleep(Duration::from_millis(500));
    assert_reply(&mut stream, PING, PONG);
}

#[test]
fn a_client_on_the_wrong_port_fails_immediately() {
    let secure = Secure::start(&NO_CERTIFICATES);
    let mut plain = connect(secure.service.tls_port);
    plain.write_all(PING.as_bytes()).unwrap();
    let mut alert = Vec::new();
    plain.read_to_end(&mut alert).unwrap();
    assert_eq!(alert.first(), Some(&0x15), "an alert: {alert:?}");
    let mut encrypted = open(secure.service.port, secure.plain());
    let error = encrypted.write_all(PING.as_bytes()).unwrap_err();
    assert_ne!(error.kind(), ErrorKind::WouldBlock);
}

#[test]
fn a_source_is_followed_over_tls_only_if_its_certificate_is_trusted() {
    let source = Secure::start(&[("tls-auth-clients", "yes")]);
    assert_reply(&mut source.service.connect(), "SET a 1\r\n", "+OK\r\n");
    let follow = |trusted: &CertificateAuthority| {
        let files = TlsTestFiles::new(&source.authority.issue_certificate(), trusted);
        let replica = start(&files, &[]).unwrap();
        let port = source.service.tls_port;
        let requests = format!("CONFIG SET tls-replication yes\r\nREPLICAOF localhost {port}\r\n");
        assert_reply(&mut replica.connect(), &requests, "+OK\r\n+OK\r\n");
        let url = format!("redis://127.0.0.1:{}/", replica.port);
        (redis::Client::open(url).unwrap().get_connection().unwrap(), replica, files)
    };

    let (mut client, _replica, _files) = follow(&CertificateAuthority::new());
    eventually("the certificate is refused", || {
        let info: String = redis::cmd("INFO").arg("replication").query(&mut client).unwrap();
        info.contains("aryavarth_source_error:TLS handshake failed: invalid peer certificate")
    });

    let (mut client, _replica, _files) = follow(&source.authority);
    eventually("the snapshot is loaded", || client.exists("a").unwrap_or(false));
    assert_reply(&mut source.service.connect(), "SET b 2\r\n", "+OK\r\n");
    eventually("the write arrives", || client.exists("b").unwrap_or(false));
}
