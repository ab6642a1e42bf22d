//! The socket to the source, with or without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use aryavarth_settings::Config;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::Source;
use crate::tls;

/// Maximum time for one attempt to connect. An end of the thread waits for it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for each answer during the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) trait Transport: Read + Write {}

impl<T: Read + Write> Transport for T {}

/// Connects to a Redis. Reads fail after `read_timeout` without a byte, and can be repeated. `keep` gets a
/// handle with which another thread can end the connection.
pub(super) fn connect(
    address: &Source,
    config: &Config,
    read_timeout: Duration,
    keep: impl FnOnce(TcpStream),
) -> io::Result<Box<dyn Transport>> {
    let tls = tls::source::load(config);
    let tls = tls.map_err(|problem| io::Error::other(format!("{}: {problem}", problem.setting)))?;
    let mut socket = connect_socket(address)?;
    socket.set_nodelay(true)?;
    keep(socket.try_clone()?);
    let Some(tls) = tls else {
        socket.set_read_timeout(Some(read_timeout))?;
        return Ok(Box::new(socket));
    };
    let name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
    let mut connection = ClientConnection::new(tls, name).map_err(io::Error::other)?;
    socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket).map_err(|error| handshake_failure(&error))?;
    }
    socket.set_read_timeout(Some(read_timeout))?;
    Ok(Box::new(StreamOwned::new(connection, socket)))
}

fn connect_socket(source: &Source) -> io::Result<TcpStream> {
    let mut connected = Err(io::Error::new(ErrorKind::NotFound, "the host has no address"));
    for address in (source.host.as_str(), source.port).to_socket_addrs()? {
        connected = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT);
        if connected.is_ok() {
            break;
        }
    }
    connected
}

fn handshake_failure(error: &io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
    let advice = match cause {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "its certificate must name its host, and be signed by an authority in tls-ca-cert-file"
        }
        _ => "if it has no TLS, set tls-replication to no",
    };
    io::Error::other(format!("TLS handshake failed: {error}; {advice}"))
}
