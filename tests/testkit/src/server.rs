//! A standalone server for tests, with its own temporary directory, settings and process.

use std::fmt::Display;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::connection::Connection;
use crate::ports::free_port;
use crate::process::{Log, Process, binary_path, isolated_command, kill_on_thread_exit};
use crate::wait::TIMEOUT;

/// A standalone test server, which is killed on drop. By default it listens only on a Unix socket.
///
/// A test that needs access to the server's internals can run it in-process instead, using the
/// settings from [`flags`](TestServer::flags).
pub struct TestServer {
    /// The server process, declared first so that it is killed before its directory is deleted.
    process: Option<Process>,
    flags: Vec<(String, String)>,
    directory: TempDir,
}

impl Default for TestServer {
    fn default() -> TestServer {
        TestServer::new()
    }
}

impl TestServer {
    /// Prepares a server in a new temporary directory without starting it.
    pub fn new() -> TestServer {
        let directory = tempfile::tempdir().unwrap();
        let [socket, store] = ["socket", "store"].map(|name| directory.path().join(name));
        TestServer { process: None, flags: Vec::new(), directory }
            .set_all(&[("port", "0"), ("admin-address", "")])
            .set("unixsocket", socket.display())
            .set("dir", store.display())
    }

    pub fn set(mut self, name: &str, value: impl Display) -> TestServer {
        self.configure(name, value);
        self
    }

    pub fn set_all(self, settings: &[(&str, &str)]) -> TestServer {
        settings.iter().fold(self, |server, (name, value)| server.set(name, value))
    }

    /// Removes a flag, so that the value from the configuration file or the default applies.
    pub fn unset(mut self, name: &str) -> TestServer {
        self.flags.retain(|(known, _)| known != name);
        self
    }

    /// Changes a setting, which takes effect the next time the server starts.
    pub fn configure(&mut self, name: &str, value: impl Display) {
        self.flags.retain(|(known, _)| known != name);
        self.flags.push((name.to_owned(), value.to_string()));
    }

    /// Makes the server listen on a free TCP port in addition to its Unix socket.
    pub fn with_free_tcp_port(self) -> TestServer {
        self.set("port", free_port("127.0.0.1"))
    }

    /// Starts `aryavarth serve`, and waits until it listens.
    pub fn start(self) -> TestServer {
        self.start_with(&[])
    }

    /// Starts `aryavarth serve` with extra arguments and waits until it listens.
    pub fn start_with(self, arguments: &[&str]) -> TestServer {
        binary_path("aryavarth-server");
        self.spawn(isolated_command(&binary_path("aryavarth")).arg("serve").args(arguments))
    }

    /// Starts `aryavarth-server` from a shell that has run `prelude`, such as `ulimit -v 1000`.
    pub fn start_with_shell_prelude(self, prelude: &str, arguments: &[&str]) -> TestServer {
        let mut shell = isolated_command(Path::new("sh"));
        shell.args(["-c", &format!("{prelude}; exec \"$0\" \"$@\"")]);
        self.spawn(shell.arg(binary_path("aryavarth-server")).args(arguments))
    }

    fn spawn(mut self, command: &mut Command) -> TestServer {
        for (name, value) in &self.flags {
            let option = format!("--{name}");
            if command.get_args().all(|given| *given != *option) {
                command.arg(option).arg(value);
            }
        }
        kill_on_thread_exit(command);
        let mut process = Process::spawn(command, &self.log()).unwrap();
        process.await_ready(&self.log(), || self.is_listening());
        self.process = Some(process);
        self
    }

    fn is_listening(&self) -> bool {
        UnixStream::connect(self.socket()).is_ok()
            && (self.port() == 0 || TcpStream::connect(("127.0.0.1", self.port())).is_ok())
    }

    /// Returns the names and values of the configured settings.
    pub fn flags(&self) -> &[(String, String)] {
        &self.flags
    }

    fn get(&self, name: &str) -> &str {
        let flag = self.flags.iter().find(|(known, _)| known == name);
        &flag.unwrap_or_else(|| panic!("{name} is not set")).1
    }

    pub fn port(&self) -> u16 {
        self.get("port").parse().unwrap()
    }

    pub fn socket(&self) -> &Path {
        Path::new(self.get("unixsocket"))
    }

    pub fn store_path(&self) -> PathBuf {
        self.get("dir").into()
    }

    /// Returns the temporary directory, which by default contains the store, the socket and the
    /// log.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    pub fn log(&self) -> Log {
        if let Some(process) = &self.process {
            process.wait_for_log_flush();
        }
        Log(self.path().join("log"))
    }

    pub fn client(&self) -> Connection {
        Connection::open_unix(self.socket()).unwrap()
    }

    /// Opens a raw connection, for tests that send and receive protocol bytes directly.
    pub fn connect_raw(&self) -> UnixStream {
        let stream = UnixStream::connect(self.socket()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    pub fn process_id(&self) -> u32 {
        self.process.as_ref().unwrap().id()
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_ref().is_some_and(|process| process.status().is_none())
    }

    /// Waits for the server to exit on its own, for example after `SHUTDOWN`, and returns its exit
    /// code.
    pub fn await_exit(&mut self) -> Option<i32> {
        self.process.take().unwrap().await_exit().expect("the server does not end").code()
    }

    /// Kills the server without a graceful shutdown.
    pub fn kill(self) {
        drop(self);
    }

    /// Kills the server like [`kill`](TestServer::kill), but keeps its directory and settings so
    /// that it can be restarted.
    pub fn crash(&mut self) {
        self.process = None;
    }

    /// Shuts the server down gracefully and returns its exit code.
    pub fn terminate(mut self) -> Option<i32> {
        self.process.as_mut().unwrap().terminate().expect("the server does not end").code()
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        if self.process.is_some() && std::thread::panicking() {
            eprintln!("--- the end of the server's log:\n{}", self.log().tail());
        }
    }
}
