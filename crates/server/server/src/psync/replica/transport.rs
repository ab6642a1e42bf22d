//! The socket to the source, with or without TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use aryavarth_client::{ConnectError, Stream, TlsClientSettings, connect_tcp};
use aryavarth_settings::Config;

use super::ReplicaOfAddress;
use crate::tls;

/// Timeout for one connection attempt. Stopping the replication thread may have to wait this long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for each read during the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) trait Transport: Read + Write {}

impl<T: Read + Write> Transport for T {}

/// Connects to a Redis server. Reads time out after `read_timeout` and can be retried. `keep`
/// receives a socket handle with which another thread can close the connection.
pub(super) fn connect(
    address: &ReplicaOfAddress,
    config: &Config,
    read_timeout: Duration,
    keep: impl FnOnce(TcpStream),
) -> io::Result<Box<dyn Transport>> {
    let tls = tls::source::load(config);
    let tls = tls.map_err(|problem| io::Error::other(format!("{}: {problem}", problem.setting)))?;
    let socket = connect_tcp(&address.host, address.port, CONNECT_TIMEOUT)?;
    keep(socket.try_clone()?);
    socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    let stream = match tls {
        Some(config) => TlsClientSettings { config, name: None }
            .handshake(&address.host, socket)
            .map_err(explained)?,
        None => Stream::Plain(socket),
    };
    stream.set_read_timeout(Some(read_timeout))?;
    Ok(Box::new(stream))
}

fn explained(error: ConnectError) -> io::Error {
    let error = match error {
        ConnectError::Handshake(error) => error,
        ConnectError::Tcp(error) => return error,
    };
    let cause = error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
    let advice = match cause {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "its certificate must name its host, and be signed by an authority in tls-ca-cert-file"
        }
        _ => "if it has no TLS, set tls-replication to no",
    };
    io::Error::other(format!("TLS handshake failed: {error}; {advice}"))
}
