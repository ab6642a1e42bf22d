//! Test helpers: a server process, its clients, and a probe that measures latency during an attack.

use std::io::Read;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use aryavarth_client::Connection;
use aryavarth_resp::{Command, Value, cmd};
pub use aryavarth_testkit::TIMEOUT;
use aryavarth_testkit::TestServer;

/// The server's address space limit, in KiB.
const ADDRESS_SPACE: u32 = 2_000_000;
/// Maximum length of an argument, in bytes.
pub const MAX_ARGUMENT_LENGTH: usize = 32 << 20;

/// Serializes the tests, because an attack loads the whole machine and would delay another test's
/// clients.
static MACHINE: Mutex<()> = Mutex::new(());

pub struct Server {
    server: TestServer,
    _machine: MutexGuard<'static, ()>,
}

impl Server {
    /// Starts a server that is limited to 2 GB of address space.
    pub fn start(settings: &[&str]) -> Server {
        let machine = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
        let server = TestServer::new()
            .with_free_tcp_port()
            .set("durability", "os")
            .set("segment-size", "64mb")
            .set("proto-max-bulk-len", MAX_ARGUMENT_LENGTH)
            .start_with_shell_prelude(&format!("umask 022; ulimit -v {ADDRESS_SPACE}"), settings);
        Server { server, _machine: machine }
    }

    pub fn is_running(&mut self) -> bool {
        self.server.is_running()
    }

    /// Returns the server's log output so far.
    pub fn log(&self) -> String {
        self.server.log().text()
    }

    /// Returns the process's memory mappings.
    pub fn memory_mappings(&self) -> String {
        std::fs::read_to_string(format!("/proc/{}/maps", self.server.process_id())).unwrap()
    }

    /// Returns the process's command line, as `ps` would show it.
    pub fn command_line(&self) -> String {
        std::fs::read_to_string(format!("/proc/{}/cmdline", self.server.process_id())).unwrap()
    }

    pub fn store_path(&self) -> std::path::PathBuf {
        self.server.store_path()
    }

    pub fn port(&self) -> u16 {
        self.server.port()
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.server.port())
    }

    /// Starts a background client that measures its worst `PING` latency until the result is
    /// checked.
    pub fn start_latency_probe(&self) -> LatencyProbe {
        let mut client = self.connect();
        let is_over = Arc::new(AtomicBool::new(false));
        let end = Arc::clone(&is_over);
        let waits = std::thread::spawn(move || {
            let mut longest = Duration::ZERO;
            while !end.load(Ordering::Relaxed) {
                let began = Instant::now();
                assert!(client.query(&cmd("PING")).is_some(), "another client gets no reply");
                longest = longest.max(began.elapsed());
                std::thread::sleep(Duration::from_millis(5));
            }
            longest
        });
        LatencyProbe { is_over, waits }
    }
}

pub struct LatencyProbe {
    is_over: Arc<AtomicBool>,
    waits: JoinHandle<Duration>,
}

impl LatencyProbe {
    pub fn assert_low_latency(self) {
        self.is_over.store(true, Ordering::Relaxed);
        let longest = self.waits.join().unwrap();
        aryavarth_testkit::assert_low_latency(longest);
    }
}

pub struct Client(Connection<TcpStream>);

impl Client {
    pub fn connect(port: u16) -> Client {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Client(Connection::new(stream))
    }

    pub fn stream(&self) -> &TcpStream {
        self.0.get_ref()
    }

    /// Sends a command and returns its reply, or `None` if the server closes the connection or
    /// times out.
    pub fn query(&mut self, command: &Command) -> Option<Value> {
        self.0.send(&command.to_resp_bytes()).and_then(|()| self.0.receive()).ok()
    }

    /// Sends a request and discards its reply. Returns whether the reply arrived within `timeout`.
    /// If it did not, the connection must not be reused.
    pub fn send(&mut self, request: &[&[u8]], timeout: Duration) -> bool {
        const MARK: &[u8] = b"$13\r\nend of reply!\r\n";
        let end = [&b"*2\r\n$4\r\nECHO\r\n"[..], MARK].concat();
        let began = Instant::now();
        let mut last = Vec::new();
        let mut bytes = vec![0; 1 << 20];
        let is_sent = request.iter().chain([&&end[..]]).all(|part| self.0.send(part).is_ok());
        self.stream().set_read_timeout(Some(timeout)).unwrap();
        while is_sent && !last.ends_with(MARK) && began.elapsed() < timeout {
            let Some(read) = self.0.read(&mut bytes).ok().filter(|read| *read > 0) else {
                return false;
            };
            last.extend_from_slice(&bytes[read.saturating_sub(MARK.len())..read]);
            last.drain(..last.len().saturating_sub(MARK.len()));
        }
        last.ends_with(MARK)
    }
}

/// Builds a command from space-separated arguments.
pub fn parse_command(text: &str) -> Command {
    let mut words = text.split(' ');
    let name = words.next().unwrap();
    words.fold(cmd(name), |command, word| command.arg(word))
}
