//! A loopback connection through which the server sends commands to itself.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;

use aryavarth_client::Connection;
use aryavarth_connections::clients::ConnectionOrigin;
use aryavarth_connections::net::Workers;
use aryavarth_connections::net::handle::WorkerMessage;
use aryavarth_connections::net::socket::Socket;
use aryavarth_topology::Database;

/// A blocking connection from the server to itself, whose commands bypass permission checks.
pub type LoopbackConnection = Connection<UnixStream>;

/// Opens a loopback connection to the worker with the fewest connections.
///
/// # Errors
/// Fails if the process has too many open files.
pub fn connect_to_self(workers: &Workers, database: Database) -> io::Result<LoopbackConnection> {
    let (ours, theirs) = UnixStream::pair()?;
    theirs.set_nonblocking(true)?;
    let workers = workers.all().iter();
    let worker = workers.min_by_key(|worker| worker.connection_count().load(Ordering::Relaxed));
    let worker = worker.ok_or(io::ErrorKind::NotConnected)?;
    worker.connection_count().fetch_add(1, Ordering::Relaxed);
    let socket = Socket::Unix(mio::net::UnixStream::from_std(theirs));
    worker.send(WorkerMessage::Connection(socket, ConnectionOrigin::Server(database)));
    Ok(Connection::new(ours))
}
