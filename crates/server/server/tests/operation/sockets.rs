//! Tests settings that configure the sockets themselves, such as permissions and TCP keepalive.

use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use super::service::{Service, assert_reply};

const PING: &str = "*1\r\n$4\r\nPING\r\n";

#[test]
fn the_unix_socket_has_its_permissions() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let text = path.display().to_string();
    let _service = Service::start(&[("unixsocket", &text), ("unixsocketperm", "702")]);
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o702);
}

#[cfg(target_os = "linux")]
#[test]
fn tcp_keepalive_applies_only_to_new_connections() {
    let service = Service::start(&[("tcp-keepalive", "0")]);
    let connect = || {
        let mut stream = service.connect();
        assert_reply(&mut stream, PING, "+PONG\r\n");
        stream
    };
    let before = connect();
    service.set("tcp-keepalive", "100").unwrap();
    let after = connect();
    assert_eq!(timer(&service, &before), None);
    let left = timer(&service, &after).unwrap();
    assert!((50..=100).contains(&left), "{left} s");
}

/// Returns the seconds until the kernel sends a keepalive probe on the server's side of a
/// connection, or `None` if keepalive is off.
#[cfg(target_os = "linux")]
fn timer(service: &Service, stream: &TcpStream) -> Option<u64> {
    const KEEPALIVE: &str = "02";
    const RETRANSMISSION: &str = "01";
    const TICKS: u64 = 100;
    let port = service.port;
    let peer = stream.local_addr().unwrap().port();
    let local = format!("0100007F:{port:04X}");
    let remote = format!("0100007F:{peer:04X}");
    // Retry, because `/proc/net/tcp` may omit a socket while other sockets are changing, and an
    // unacknowledged reply hides the keepalive timer.
    let field = aryavarth_testkit::wait_for_value("the socket is listed and idle", || {
        let all = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let mut lines = all.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let line = lines.find(|line| line[1] == local && line[2] == remote)?;
        (!line[5].starts_with(RETRANSMISSION)).then(|| line[5].to_owned())
    });
    let (timer, left) = field.split_once(':').unwrap();
    (timer == KEEPALIVE).then(|| u64::from_str_radix(left, 16).unwrap() / TICKS)
}
