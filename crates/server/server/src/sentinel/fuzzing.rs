//! Fuzz target for a connection to the Sentinel port.

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use aryavarth_acl::FailedLoginTracker;
use aryavarth_connections::net::socket::Socket;
use aryavarth_settings::MasterName;
use aryavarth_topology::{ClusterId, NodeId, NodeName};

use super::connection::{Connection, NextPoll};
use super::events::EventPublisher;
use super::overview::{ClusterOverview, Health, Instance};
use super::queries::SentinelQueryHandler;
use super::session::{SentinelContext, Session};

/// Sends `bytes` in chunks, simulating a failover after each one. Returns all replies and events.
pub(crate) fn fuzz_connection(bytes: &[u8], password: Option<&str>) -> Vec<u8> {
    let (mut client, socket) = UnixStream::pair().expect("the system has sockets");
    client.set_nonblocking(true).and(socket.set_nonblocking(true)).expect("they are open");
    let socket = Socket::Unix(mio::net::UnixStream::from_std(socket));
    let mut now = Duration::ZERO;
    let mut output = Vec::new();
    let mut connection = Connection::new(socket, Session::new(1, Ipv4Addr::LOCALHOST.into()), now);
    let names = &MasterName::default_names();
    let failed_logins = &FailedLoginTracker::default();
    let mut announcer = EventPublisher::default();
    for (piece, leader) in bytes.chunks(97).zip((1..=3).cycle()) {
        client.write_all(piece).expect("the earlier pieces were read");
        let overview = &overview(leader);
        connection.publish(&announcer.update_and_collect_events(overview, names));
        loop {
            let queries = SentinelQueryHandler { overview, names };
            let env = SentinelContext {
                queries,
                password,
                failed_logins,
                failovers: None,
                process: "",
                clients: 1,
                now,
            };
            let next = connection.process_requests(&env);
            // The socket is non-blocking, so this read is expected to end with `WouldBlock`.
            let _ = client.read_to_end(&mut output);
            match next {
                NextPoll::At(time) => now = now.max(time),
                NextPoll::OnEvent => break,
                NextPoll::Never => return output,
            }
        }
    }
    output
}

/// Builds an overview of three nodes, the last of which is down.
fn overview(leader: u64) -> ClusterOverview {
    let instance = |node: u64| Instance {
        id: NodeName::from_ids(ClusterId(7), NodeId(node)),
        address: format!("host:{node}").parse().expect("it is an address"),
        health: if node == 3 { Health::Down } else { Health::Up },
    };
    ClusterOverview {
        myself: Some(instance(1).id),
        master: Some(instance(leader)),
        replicas: (1..=3).filter(|node| *node != leader).map(instance).collect(),
        sentinels: (2..=3).map(instance).collect(),
        voters: 3,
        reachable_voters: 2,
        term: leader,
    }
}
