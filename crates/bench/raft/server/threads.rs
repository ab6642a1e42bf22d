//! The threads around the core: one for each peer's messages, one for the leader's syncs, one for
//! ticks, and one for the deadline of gathered writes.

use std::collections::{BTreeMap, VecDeque};
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_raft_core::{Config, Input, NodeId, Raft, Vote};
use aryavarth_replication::{Group, MemberRole};
use aryavarth_topology::ShardId;
use parking_lot::{Condvar, Mutex};

use super::{Contents, DRIVER, Driver, State, wire};
use crate::clock;
use crate::server::Server;
use crate::write_path::QueueId;

/// A number that no shard has.
const OWN_LOG: ShardId = ShardId(2000);
const TICK: Duration = Duration::from_millis(85);

type Addresses = BTreeMap<NodeId, SocketAddr>;

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().name(name.to_owned()).spawn(work).expect("a thread can start");
}

/// Starts the core once the first shard has three voters.
pub fn start(server: &Arc<Server>) {
    let server = Arc::clone(server);
    spawn("core-tick", move || {
        let (group, addresses) = loop {
            std::thread::sleep(TICK);
            if let Some(found) = three_voters(&server) {
                break found;
            }
        };
        let node = group.node().0;
        let driver = DRIVER.get_or_init(|| Driver::new(server, node, &addresses));
        let listener = TcpListener::bind(addresses[&node]).expect("the port is free");
        spawn("core-accept", move || {
            for stream in listener.incoming().flatten() {
                spawn("core-read", move || _ = driver.receive(stream));
            }
        });
        spawn("core-sync", || driver.sync_own_entries());
        spawn("core-gather", || driver.flush_gathered());
        loop {
            driver.connect(node, &addresses);
            // So the core has the same leader as openraft.
            if group.is_leader() {
                driver.step(&mut driver.state.lock(), Input::Tick, &Contents::new());
                driver.written.notify_one();
            }
            std::thread::sleep(TICK);
        }
    });
}

/// Each node listens on the port of its peer address, but on another loopback address.
fn three_voters(server: &Server) -> Option<(Group, Addresses)> {
    let group = server.cluster.as_ref()?.shards.of(QueueId::FIRST.shard()).group()?;
    let mut addresses = Addresses::new();
    for member in group.status().members.iter().filter(|it| it.role == MemberRole::Voter) {
        let port = member.address.parse::<SocketAddr>().ok()?.port();
        addresses.insert(member.node.0, SocketAddr::from(([127, 0, 1, 1], port)));
    }
    (addresses.len() == 3).then_some((group, addresses))
}

impl Driver {
    fn new(server: Arc<Server>, node: NodeId, addresses: &Addresses) -> Driver {
        let config = Config {
            node,
            voters: addresses.keys().copied().collect(),
            heartbeat: 2 * TICK,
            lease: Duration::from_millis(800),
            turn: TICK,
            entries_per_message: 64,
        };
        let state = State {
            raft: Raft::new(config, Vote::default(), Vec::new(), clock::monotonic()),
            peers: BTreeMap::new(),
            unsynced: None,
            committed: 0,
            proposed: VecDeque::new(),
        };
        Driver {
            log: server.store.create_replica(OWN_LOG).expect("the store accepts writes"),
            server,
            state: Mutex::new(state),
            written: Condvar::new(),
            applied: Mutex::new(0),
            gathers_until: Mutex::new(None),
            gathering: Condvar::new(),
        }
    }

    fn connect(&self, node: NodeId, addresses: &Addresses) {
        let open = |address| -> std::io::Result<TcpStream> {
            let mut stream = TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            stream.set_write_timeout(Some(TICK))?;
            stream.write_all(&node.to_le_bytes())?;
            Ok(stream)
        };
        for (peer, address) in addresses.iter().filter(|(peer, _)| **peer != node) {
            let is_connected = self.state.lock().peers.contains_key(peer);
            if !is_connected && let Ok(stream) = open(address) {
                self.state.lock().peers.insert(*peer, stream);
            }
        }
    }

    /// Processes the messages of one peer. Messages that arrive together share a sync.
    fn receive(&self, stream: TcpStream) -> Option<()> {
        let mut stream = BufReader::with_capacity(1 << 18, stream);
        let mut from = [0; 8];
        stream.read_exact(&mut from).ok()?;
        let from = NodeId::from_le_bytes(from);
        loop {
            let (message, contents) = wire::read(&mut stream)?;
            let mut state = self.state.lock();
            self.step(&mut state, Input::Message { from, message }, &contents);
            if !stream.buffer().is_empty() {
                continue;
            }
            let leads = state.raft.leader_term().is_some();
            let unsynced = state.unsynced.take_if(|_| !leads);
            drop(state);
            if let Some(count) = unsynced {
                self.sync(count);
            }
            self.apply();
        }
    }

    fn sync_own_entries(&self) {
        loop {
            let mut state = self.state.lock();
            self.written.wait_while(&mut state, |state| state.unsynced.is_none());
            let count = state.unsynced.take().expect("just seen");
            drop(state);
            self.sync(count);
            self.apply();
        }
    }

    fn flush_gathered(&self) {
        loop {
            let mut until = self.gathers_until.lock();
            match until.map(|until| until.saturating_sub(clock::monotonic())) {
                None => self.gathering.wait(&mut until),
                Some(Duration::ZERO) => {
                    *until = None;
                    drop(until);
                    self.server.write_queues.of(QueueId::FIRST).flush();
                }
                Some(rest) => _ = self.gathering.wait_for(&mut until, rest),
            }
        }
    }
}
