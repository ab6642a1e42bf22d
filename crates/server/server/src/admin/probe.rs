//! A client that checks the health of a running server, for service managers.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;

/// Timeout for connecting to the admin endpoint and for reading its response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of response bytes that are read.
const MAX_ANSWER: u64 = 16 << 20;

/// Queries `/healthz` on the server whose `admin-address` is `address`.
///
/// # Errors
/// Returns an error of kind `Other` with the server's reason if it is unhealthy, or the I/O error
/// if it cannot be reached.
pub fn probe_health(address: SocketAddr) -> io::Result<()> {
    get(address, "/healthz").map(drop)
}

/// Fetches the addresses on which the server listens for clients. The list is empty during startup.
pub fn fetch_client_addresses(address: SocketAddr) -> io::Result<Vec<String>> {
    let status: Value = serde_json::from_str(&get(address, "/status")?)?;
    let addresses = status["addresses"].as_array().into_iter().flatten();
    Ok(addresses.filter_map(Value::as_str).map(str::to_owned).collect())
}

fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&reachable(address), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    let mut answer = String::new();
    stream.take(MAX_ANSWER).read_to_string(&mut answer)?;
    let text = answer.split_once("\r\n\r\n").map(|(_, text)| text.trim().to_owned());
    let text = text.unwrap_or_else(|| "invalid response".to_owned());
    if answer.split(' ').nth(1) == Some("200") { Ok(text) } else { Err(io::Error::other(text)) }
}

/// Replaces a wildcard listen address with the loopback address, so that it can be connected to.
fn reachable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        other => other,
    };
    SocketAddr::new(ip, address.port())
}
