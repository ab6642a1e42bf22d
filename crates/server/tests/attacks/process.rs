//! A server process, its clients, and a client that measures how long it waits.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command as Process, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use aryavarth_resp::{Command, ReplyDecoder, Value, cmd};

use super::ports::free_port;

/// Of the address space, in KiB.
const ADDRESS_SPACE: u32 = 2_000_000;
/// The longest argument, in bytes.
pub const LONGEST: usize = 32 << 20;
/// A wait that is too long even for an unoptimised build on a busy machine.
const STALL: Duration = Duration::from_secs(5);
/// How long a command may take before the client leaves.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// Held while a server runs. An attack uses the whole machine, and would delay the clients of another test.
static MACHINE: Mutex<()> = Mutex::new(());

pub struct Server {
    process: Child,
    port: u16,
    directory: tempfile::TempDir,
    _machine: MutexGuard<'static, ()>,
}

impl Server {
    /// With 2 GB of address space.
    pub fn start(settings: &[&str]) -> Server {
        let machine = MACHINE.lock().unwrap_or_else(PoisonError::into_inner);
        let directory = tempfile::tempdir().unwrap();
        let port = free_port("127.0.0.1");
        let script = format!("umask 022; ulimit -v {ADDRESS_SPACE}; exec \"$0\" \"$@\"");
        let log = std::fs::File::create(directory.path().join("log")).unwrap();
        let process = Process::new("sh")
            .args(["-c", &script, env!("CARGO_BIN_EXE_aryavarth-server")])
            .args(["--port", &port.to_string(), "--admin-address", "", "--durability", "os"])
            .args(["--segment-size", "64mb", "--proto-max-bulk-len", &LONGEST.to_string()])
            .args(settings)
            .arg("--dir")
            .arg(directory.path().join("store"))
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let mut server = Server { process, port, directory, _machine: machine };
        let began = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            assert!(server.is_running() && began.elapsed() < PATIENCE, "{}", server.log());
            std::thread::sleep(Duration::from_millis(10));
        }
        server
    }

    pub fn is_running(&mut self) -> bool {
        self.process.try_wait().unwrap().is_none()
    }

    /// What the process has written.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("log")).unwrap()
    }

    /// What the process has in its address space.
    pub fn mappings(&self) -> String {
        std::fs::read_to_string(format!("/proc/{}/maps", self.process.id())).unwrap()
    }

    /// What `ps` shows.
    pub fn command_line(&self) -> String {
        std::fs::read_to_string(format!("/proc/{}/cmdline", self.process.id())).unwrap()
    }

    pub fn store(&self) -> std::path::PathBuf {
        self.directory.path().join("store")
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.port)
    }

    /// Measures how long another client waits, until the result is asked for.
    pub fn watch(&self) -> Watch {
        let (mut client, is_over) = (self.connect(), Arc::new(AtomicBool::new(false)));
        let end = Arc::clone(&is_over);
        let waits = std::thread::spawn(move || {
            let mut longest = Duration::ZERO;
            while !end.load(Ordering::Relaxed) {
                let began = Instant::now();
                assert!(client.ask(&cmd("PING")).is_some(), "another client gets no reply");
                longest = longest.max(began.elapsed());
                std::thread::sleep(Duration::from_millis(5));
            }
            longest
        });
        Watch { is_over, waits }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub struct Watch {
    is_over: Arc<AtomicBool>,
    waits: JoinHandle<Duration>,
}

impl Watch {
    pub fn assert_undisturbed(self) {
        self.is_over.store(true, Ordering::Relaxed);
        let longest = self.waits.join().unwrap();
        super::delay::assert_undisturbed(longest, STALL);
    }
}

pub struct Client {
    pub stream: TcpStream,
    decoder: ReplyDecoder,
    unread: Vec<u8>,
}

impl Client {
    pub fn connect(port: u16) -> Client {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_write_timeout(Some(PATIENCE)).unwrap();
        stream.set_nodelay(true).unwrap();
        Client { stream, decoder: ReplyDecoder::default(), unread: Vec::new() }
    }

    /// The reply; `None` if the server closes the connection, or takes too long.
    pub fn ask(&mut self, command: &Command) -> Option<Value> {
        self.stream.write_all(&command.packed()).ok()?;
        loop {
            let mut rest = &self.unread[..];
            let reply = self.decoder.decode(&mut rest).ok()?;
            self.unread = rest.to_vec();
            if reply.is_some() {
                return reply;
            }
            let mut bytes = vec![0; 1 << 20];
            let read = self.stream.read(&mut bytes).ok().filter(|read| *read > 0)?;
            self.unread.extend_from_slice(&bytes[..read]);
        }
    }

    /// Sends a request and reads its reply without keeping it. Returns whether the reply came within
    /// `patience`. The connection must not be used again otherwise.
    pub fn send(&mut self, request: &[&[u8]], patience: Duration) -> bool {
        const MARK: &[u8] = b"$13\r\nend of reply!\r\n";
        let end = [&b"*2\r\n$4\r\nECHO\r\n"[..], MARK].concat();
        let (began, mut last, mut bytes) = (Instant::now(), Vec::new(), vec![0; 1 << 20]);
        let is_sent =
            request.iter().chain([&&end[..]]).all(|part| self.stream.write_all(part).is_ok());
        self.stream.set_read_timeout(Some(patience)).unwrap();
        while is_sent && !last.ends_with(MARK) && began.elapsed() < patience {
            let Some(read) = self.stream.read(&mut bytes).ok().filter(|read| *read > 0) else {
                return false;
            };
            last.extend_from_slice(&bytes[read.saturating_sub(MARK.len())..read]);
            last.drain(..last.len().saturating_sub(MARK.len()));
        }
        last.ends_with(MARK)
    }
}

/// A command from words with spaces between them.
pub fn words(text: &str) -> Command {
    let mut words = text.split(' ');
    let name = words.next().unwrap();
    words.fold(cmd(name), |command, word| command.arg(word))
}
