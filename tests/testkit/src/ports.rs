//! Ports for servers of tests.
//!
//! A port is unused until its server starts, and while it restarts. So a process reserves blocks of
//! ports, by names of abstract sockets, which end with it. `python/processes.py` does the same.

use std::net::SocketAddr;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};
use std::sync::Mutex;

use socket2::{Domain, Socket, Type};

/// Below the ports of outgoing connections. A node's default peer port is 10,000 higher, so no
/// other test gets that either.
const PORTS: Range<u16> = 10_000..20_000;
const BLOCK: usize = 50;
/// After this many ports, a process begins again with its first one.
const MAX_PORTS: usize = 2000;

struct Ports {
    /// The first port of each block, and its reservation.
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

/// Whether a server could listen there. The probe does not listen itself: a child that another
/// thread forks would inherit it, and block the port until its `exec`.
pub fn is_port_free(host: &str, port: u16) -> bool {
    let address = SocketAddr::new(host.parse().unwrap(), port);
    let probe = Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap();
    probe.set_reuse_address(true).unwrap();
    probe.bind(&address.into()).is_ok()
}

/// A free port of a host that no other test gets, in any process.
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
