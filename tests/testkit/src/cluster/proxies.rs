//! TCP proxies between nodes that can delay, throttle, stall, break or corrupt connections.
//!
//! ```text
//!  node 0 ─▶ proxy at 10.77.0.2 on node 0's loopback ═ line 0→1 ═▶ node 1 at the real 10.77.0.2
//! ```
//!
//! Each machine assigns the other machines' addresses to its own loopback interface and runs a
//! proxy on them, so the proxies are transparent to the nodes. Each proxied link ("line" in the
//! diagram) carries the requests from one node to another and their responses.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::PEER_PORT;
use super::network::{Namespace, Network};

/// Interval at which a proxy polls for new connections and state changes.
const TICK: Duration = Duration::from_millis(10);

/// The fault, if any, that a proxy applies to the traffic on its link.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LinkCondition {
    Clear,
    /// Delays all data by the given duration.
    Late(Duration),
    /// Simulates packet loss for about one in every N chunks of data. Later data is held up until
    /// the lost chunk is retransmitted.
    Lossy(u64),
    /// Limits throughput to this many bytes per second.
    Narrow(u64),
    /// Stalls all traffic without reporting an error to either side. The data is delivered once the
    /// fault ends.
    Dead,
    /// Closes the connection on about one in every N chunks of data.
    Breaking(u64),
    /// Flips a bit in about one in every N chunks of data.
    Noisy(u64),
}

/// The proxies for all links of a network, keyed by connecting and accepting node.
pub struct LinkProxies {
    lines: BTreeMap<(usize, usize), Arc<LinkProxy>>,
    stop: Arc<AtomicBool>,
    listeners: Vec<JoinHandle<()>>,
}

/// The state of the proxy for connections from one node to another.
struct LinkProxy {
    weather: Mutex<LinkCondition>,
    /// Sequence number of the next chunk of data to be forwarded. This number determines whether a
    /// fault is injected into the chunk.
    pieces: AtomicU64,
    /// Number of bits flipped so far.
    turned: AtomicU64,
}

impl LinkProxies {
    /// Starts a proxy for each ordered pair of machines in `network`.
    pub fn start(network: &Network, hosts: usize) -> LinkProxies {
        let mut lines =
            LinkProxies { lines: BTreeMap::new(), stop: Arc::default(), listeners: Vec::new() };
        for from in 0..hosts {
            let others = (0..hosts).filter(|to| *to != from);
            let own: String = others
                .clone()
                .map(|to| format!("addr add {}/32 dev lo\n", network.address(to)))
                .collect();
            network.run_in_namespace(&network.host_namespace(from), || {
                // Each machine adds the other machines' addresses to its loopback interface. Stop
                // it from answering ARP requests for those addresses on the bridge.
                std::fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", "1").unwrap();
            });
            network.host_namespace(from).run_ip_commands(&own);
            for to in others {
                let line = Arc::new(LinkProxy {
                    weather: Mutex::new(LinkCondition::Clear),
                    pieces: AtomicU64::new(0),
                    turned: AtomicU64::new(0),
                });
                let address = format!("{}:{PEER_PORT}", network.address(to));
                let listener = network.run_in_namespace(&network.host_namespace(from), || {
                    TcpListener::bind(&address).unwrap()
                });
                let kept = Arc::clone(&line);
                let stop = Arc::clone(&lines.stop);
                let outside = network.client_namespace();
                let serve = move || accept(&listener, &address, &outside, &kept, &stop);
                lines.listeners.push(std::thread::spawn(serve));
                lines.lines.insert((from, to), line);
            }
        }
        lines
    }

    /// Sets the condition of the link that carries connections from node `from` to node `to`.
    pub fn set_condition(&self, from: usize, to: usize, condition: LinkCondition) {
        *self.lines[&(from, to)].weather.lock().unwrap() = condition;
    }

    /// Sets the condition of every link.
    pub fn set_all_conditions(&self, condition: LinkCondition) {
        self.lines.values().for_each(|line| *line.weather.lock().unwrap() = condition);
    }

    /// Returns the total number of bits that the proxies have flipped.
    pub fn flipped_bit_count(&self) -> u64 {
        self.lines.values().map(|line| line.turned.load(Ordering::SeqCst)).sum()
    }
}

impl Drop for LinkProxies {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        for listener in self.listeners.drain(..) {
            let _ = listener.join();
        }
    }
}

/// Accepts connections on `listener` and forwards each one to the real node at `address`.
fn accept(
    listener: &TcpListener,
    address: &str,
    outside: &Namespace,
    line: &Arc<LinkProxy>,
    stop: &Arc<AtomicBool>,
) {
    outside.enter();
    listener.set_nonblocking(true).unwrap();
    let address = address.parse().unwrap();
    while !stop.load(Ordering::SeqCst) {
        let near = match listener.accept() {
            Ok((near, _)) if line.weather() != LinkCondition::Dead => near,
            // While the link is dead, a connecting client waits here or in the listen backlog until
            // it times out.
            Ok((near, _)) => {
                line.wait(stop);
                near
            }
            Err(_) => {
                std::thread::sleep(TICK);
                continue;
            }
        };
        // If no server listens, the client finds its connection closed.
        if let Ok(far) = TcpStream::connect_timeout(&address, Duration::from_secs(1)) {
            near.set_nonblocking(false).unwrap();
            let pairs = [(near.try_clone(), far.try_clone()), (Ok(far), Ok(near))];
            for (from, to) in pairs {
                let (Ok(from), Ok(to)) = (from, to) else { continue };
                carry(from, to, line, stop);
            }
        }
    }
}

impl LinkProxy {
    fn weather(&self) -> LinkCondition {
        *self.weather.lock().unwrap()
    }

    /// Blocks until the link is no longer dead or the proxy is stopped.
    fn wait(&self, stop: &AtomicBool) {
        while self.weather() == LinkCondition::Dead && !stop.load(Ordering::SeqCst) {
            std::thread::sleep(TICK);
        }
    }

    /// Returns whether to inject a fault into the next chunk of data. The probability is about `1 /
    /// of`.
    fn is_struck(&self, of: u64) -> bool {
        let number = self.pieces.fetch_add(1, Ordering::SeqCst);
        (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40).is_multiple_of(of)
    }

    /// Flips one pseudo-randomly chosen bit in `piece`.
    fn corrupt(&self, piece: &mut [u8]) {
        let number = self.turned.fetch_add(1, Ordering::SeqCst);
        let bit = usize::try_from(number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33).unwrap();
        piece[bit / 8 % piece.len()] ^= 1 << (bit % 8);
    }
}

/// Forwards data in one direction. One thread reads chunks, and a second thread writes each chunk
/// at its scheduled delivery time.
fn carry(from: TcpStream, to: TcpStream, line: &Arc<LinkProxy>, stop: &Arc<AtomicBool>) {
    let (pieces, due) = mpsc::sync_channel::<(Instant, Vec<u8>)>(64);
    let reading = Arc::clone(line);
    let stopped = Arc::clone(stop);
    std::thread::spawn(move || read(from, &pieces, &reading, &stopped));
    let line = Arc::clone(line);
    let stop = Arc::clone(stop);
    std::thread::spawn(move || write(to, &due, &line, &stop));
}

fn read(
    mut from: TcpStream,
    pieces: &mpsc::SyncSender<(Instant, Vec<u8>)>,
    line: &LinkProxy,
    stop: &AtomicBool,
) {
    from.set_read_timeout(Some(10 * TICK)).unwrap();
    let mut buffer = vec![0; 16 << 10];
    while !stop.load(Ordering::SeqCst) {
        let length = match from.read(&mut buffer) {
            Ok(0) => break,
            Ok(length) => length,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                continue;
            }
            Err(_) => break,
        };
        let mut piece = buffer[..length].to_vec();
        let delay = match line.weather() {
            LinkCondition::Late(delay) => delay,
            // Model a lost packet as a delay of one TCP retransmission timeout.
            LinkCondition::Lossy(of) if line.is_struck(of) => Duration::from_millis(200),
            LinkCondition::Breaking(of) if line.is_struck(of) => break,
            LinkCondition::Noisy(of) if line.is_struck(of) => {
                line.corrupt(&mut piece);
                Duration::ZERO
            }
            _ => Duration::ZERO,
        };
        if pieces.send((Instant::now() + delay, piece)).is_err() {
            break;
        }
    }
    let _ = from.shutdown(Shutdown::Read);
}

fn write(
    mut to: TcpStream,
    due: &mpsc::Receiver<(Instant, Vec<u8>)>,
    line: &LinkProxy,
    stop: &AtomicBool,
) {
    while let Ok((at, piece)) = due.recv() {
        std::thread::sleep(at.saturating_duration_since(Instant::now()));
        line.wait(stop);
        if let LinkCondition::Narrow(speed) = line.weather() {
            let length = u64::try_from(piece.len()).unwrap();
            std::thread::sleep(Duration::from_millis(1000 * length / speed));
        }
        if to.write_all(&piece).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}
