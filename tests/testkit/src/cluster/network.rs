//! Emulates separate machines for a test with network namespaces, which are connected by a bridge
//! in an additional namespace.
//!
//! ```text
//!  ┌ host 0 ────────────┐   ┌ outside ─────────────────────────────┐   ┌ host 1 ────────────┐
//!  │ node   eth0 10.77.0.1 ── port 0 ── bridge 10.77.0.254 ── port 1 ── eth0 10.77.0.2  node │
//!  └────────────────────┘   │          clients, the test           │   └────────────────────┘
//!                           └──────────────────────────────────────┘
//! ```
//!
//! The real machine's interfaces are left untouched. To cut one direction of a link, the sender is
//! given a bogus MAC address for the receiver. Its packets are then dropped silently, as on a real
//! network, whereas a `blackhole` route would return an error to the sender immediately.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::proxies::LinkProxies;

const PREFIX: &str = "aryavarth-test";

/// A network namespace, identified by its name.
#[derive(Clone)]
pub struct Namespace(String);

impl Namespace {
    /// Moves the current thread into this namespace. Threads and processes that it spawns
    /// afterwards inherit the namespace.
    pub fn enter(&self) {
        enter(&File::open(Path::new("/run/netns").join(&self.0)).unwrap());
    }

    /// Runs a batch of `ip` commands in this namespace.
    pub fn run_ip_commands(&self, commands: &str) {
        ip(&["-n", &self.0], commands)
            .unwrap_or_else(|why| panic!("{}: {why}: {commands}", self.0));
    }
}

fn enter(namespace: &File) {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
}

/// Runs `ip` with a batch of commands. On failure, returns its error output.
fn ip(options: &[&str], commands: &str) -> Result<(), String> {
    let spawned = Command::new("ip")
        .args(options)
        .args(["-batch", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = spawned.map_err(|error| error.to_string())?;
    // Ignore write errors, because `ip` may have exited without reading its input.
    let _ = child.stdin.take().unwrap().write_all(commands.as_bytes());
    let output = child.wait_with_output().unwrap();
    let said = || String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(()) } else { Err(said()) }
}

/// A set of emulated machines and the bridge that connects them. The creating thread stays in the
/// bridge's namespace until the network is dropped.
pub struct Network {
    name: String,
    hosts: usize,
    home: File,
    /// The fault-injecting proxies that carry the traffic between nodes, if enabled.
    pub lines: Option<LinkProxies>,
}

impl Network {
    /// Creates a network with `host_count` machines. Needs root and `ip`.
    pub fn new(host_count: usize) -> Network {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        sweep();
        let number = NEXT.fetch_add(1, Ordering::SeqCst);
        let name = format!("{PREFIX}-{}-{number}", std::process::id());
        let home = File::open("/proc/thread-self/ns/net").unwrap();
        ip(&[], &format!("netns add {name}\n")).unwrap();
        let network = Network { name, hosts: host_count, home, lines: None };
        network.build();
        network.client_namespace().enter();
        network
    }

    /// Creates a network like [`new`](Network::new), but routes the traffic between nodes through
    /// [`LinkProxies`] so that faults can be injected.
    pub fn with_proxies(hosts: usize) -> Network {
        let mut network = Network::new(hosts);
        network.lines = Some(LinkProxies::start(&network, hosts));
        network
    }

    fn build(&self) {
        let mut commands = String::from(
            "link set lo up\nlink add bridge type bridge\nlink set bridge up\n\
             addr add 10.77.0.254/24 dev bridge\n",
        );
        for host in 0..self.hosts {
            let name = &self.host_namespace(host).0;
            ip(&[], &format!("netns add {name}\n")).unwrap();
            commands.push_str(&format!(
                "link add port{host} type veth peer name eth0 netns {name}\n\
                 link set port{host} master bridge\nlink set port{host} up\n"
            ));
        }
        self.client_namespace().run_ip_commands(&commands);
        for host in 0..self.hosts {
            let address = self.address(host);
            self.host_namespace(host).run_ip_commands(&format!(
                "link set lo up\nlink set eth0 up\naddr add {address}/24 dev eth0\n"
            ));
        }
    }

    /// Returns the namespace of the clients and of everything else that does not run on a node's
    /// machine.
    pub fn client_namespace(&self) -> Namespace {
        Namespace(self.name.clone())
    }

    /// Returns the namespace that emulates a node's machine.
    pub fn host_namespace(&self, host: usize) -> Namespace {
        Namespace(format!("{}-{host}", self.name))
    }

    pub fn address(&self, host: usize) -> String {
        format!("10.77.0.{}", host + 1)
    }

    /// Runs `work` inside `namespace`, then moves the current thread back to the outer namespace.
    pub fn run_in_namespace<T>(&self, namespace: &Namespace, work: impl FnOnce() -> T) -> T {
        namespace.enter();
        let result = work();
        self.client_namespace().enter();
        result
    }

    /// Starts silently dropping all packets from machine `from` to machine `to`.
    pub fn cut_link(&self, from: usize, to: usize) {
        self.host_namespace(from).run_ip_commands(&format!(
            "neigh replace {} lladdr 02:00:00:00:00:00 dev eth0 nud permanent\n",
            self.address(to)
        ));
    }

    /// Restores packet delivery from machine `from` to machine `to`.
    pub fn restore_link(&self, from: usize, to: usize) {
        self.host_namespace(from)
            .run_ip_commands(&format!("neigh del {} dev eth0\n", self.address(to)));
    }

    /// Cuts the link between each pair of machines in both directions.
    pub fn partition(&self, pairs: &[(usize, usize)]) {
        for (one, other) in pairs {
            self.cut_link(*one, *other);
            self.cut_link(*other, *one);
        }
    }

    /// Restores the link between each pair of machines in both directions.
    pub fn heal(&self, pairs: &[(usize, usize)]) {
        for (one, other) in pairs {
            self.restore_link(*one, *other);
            self.restore_link(*other, *one);
        }
    }

    /// Starts dropping a machine's packets if they are larger than `mtu` bytes.
    pub fn set_mtu(&self, host: usize, mtu: u32) {
        // Disable segmentation offload, because the kernel does not check the size of packets that
        // it has yet to segment.
        (0..self.hosts).for_each(|host| {
            self.host_namespace(host).run_ip_commands("link set eth0 gso_max_segs 1\n")
        });
        self.client_namespace().run_ip_commands(&format!("link set port{host} mtu {mtu}\n"));
    }

    /// Disconnects a machine from the bridge, so that neither nodes nor clients can reach it.
    pub fn disconnect_host(&self, host: usize) {
        self.client_namespace().run_ip_commands(&format!("link set port{host} down\n"));
    }

    /// Reconnects a machine to the bridge after `disconnect_host`.
    pub fn reconnect_host(&self, host: usize) {
        self.client_namespace().run_ip_commands(&format!("link set port{host} up\n"));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Stop the proxy threads before deleting the namespaces that they use.
        self.lines = None;
        enter(&self.home);
        for host in 0..self.hosts {
            let _ = ip(&[], &format!("netns del {}\n", self.host_namespace(host).0));
        }
        let _ = ip(&[], &format!("netns del {}\n", self.name));
    }
}

/// Removes the namespaces left behind by killed test runs, and kills any nodes still running in
/// them.
fn sweep() {
    for entry in std::fs::read_dir("/run/netns").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let owner = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').nth(1));
        let is_left = owner.is_some_and(|owner| !Path::new("/proc").join(owner).exists());
        if !is_left {
            continue;
        }
        let inside = Command::new("ip").args(["netns", "pids", &name]).output();
        let inside = inside.map(|output| output.stdout).unwrap_or_default();
        for pid in String::from_utf8_lossy(&inside).split_whitespace() {
            let _ = Command::new("kill").args(["-9", pid]).status();
        }
        let _ = ip(&[], &format!("netns del {name}\n"));
    }
}
