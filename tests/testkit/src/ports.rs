//! Allocates TCP ports for test servers without conflicts between concurrent test processes.
//!
//! Checking that a port is free is not enough, because it is unbound until its server starts and
//! again during restarts. Each process therefore reserves blocks of ports by binding abstract Unix
//! sockets, which are released when it exits. `python/processes.py` uses the same scheme.

use std::net::SocketAddr;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};
use std::sync::Mutex;

use socket2::{Domain, Socket, Type};

/// The ports that tests may use, all below the ephemeral range. A node's default peer port is its
/// client port plus 10,000, which is outside this range and so cannot collide with another test's
/// port.
const PORTS: Range<u16> = 10_000..20_000;
const BLOCK: usize = 50;
/// Number of ports that a process hands out before wrapping around to its first one.
const MAX_PORTS: usize = 2000;

struct Ports {
    /// The first port of each reserved block, and the socket that holds the reservation.
    blocks: Vec<(u16, UnixDatagram)>,
    next: usize,
}

impl Ports {
    const fn new() -> Ports {
        Ports { blocks: Vec::new(), next: 0 }
    }

    fn take(&mut self) -> u16 {
        if self.next == self.blocks.len() * BLOCK {
            self.blocks
                .push(PORTS.step_by(BLOCK).find_map(reserve).expect("a free block of ports"));
        }
        let port = self.blocks[self.next / BLOCK].0 + (self.next % BLOCK) as u16;
        self.next = (self.next + 1) % MAX_PORTS;
        port
    }
}

fn reserve(first: u16) -> Option<(u16, UnixDatagram)> {
    let name = net::SocketAddr::from_abstract_name(format!("aryavarth-ports-{first}")).unwrap();
    Some((first, UnixDatagram::bind_addr(&name).ok()?))
}

/// Returns whether a server could listen on `host` and `port`.
///
/// The check binds a socket but does not listen on it. A child process forked by another thread
/// could inherit a listening socket, and would block the port until it calls `exec`.
pub fn is_port_free(host: &str, port: u16) -> bool {
    let address = SocketAddr::new(host.parse().unwrap(), port);
    let probe = Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap();
    probe.set_reuse_address(true).unwrap();
    probe.bind(&address.into()).is_ok()
}

/// Returns a free port on `host` that is not given to any other test, even in another process.
pub fn free_port(host: &str) -> u16 {
    static OWN: Mutex<Ports> = Mutex::new(Ports::new());
    let mut ports = (0..MAX_PORTS).map(|_| OWN.lock().unwrap().take());
    ports.find(|port| is_port_free(host, *port)).expect("a free port")
}

#[test]
fn two_processes_get_different_ports() {
    let mut processes = [Ports::new(), Ports::new()];
    let ports = (0..4 * BLOCK).map(|turn| processes[turn % 2].take());
    assert_eq!(ports.collect::<std::collections::BTreeSet<_>>().len(), 4 * BLOCK);
}
