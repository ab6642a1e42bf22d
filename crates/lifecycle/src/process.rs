//! Real processes: servers that end with their handle, and runs of the command line.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::process::{Pid, Signal, kill_process};

use crate::client::info;
use crate::failure::{Failure, Result, eventually, fault};

/// A port below those of outgoing connections, and above those of the other tests.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        let number = std::process::id() % 20 * 500 + NEXT.fetch_add(1, Ordering::Relaxed);
        let port = 22_000 + (number % 10_000) as u16;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

pub fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// A server of either kind. Its settings are in `DIR.conf`, and its log is `DIR.log`.
pub struct Server {
    pub port: u16,
    pub dir: PathBuf,
    /// Arguments after the file of settings.
    pub arguments: Vec<String>,
    program: PathBuf,
    child: Option<Child>,
}

impl Server {
    /// `settings` are lines of a `redis.conf`. The server is not started.
    pub fn new(program: PathBuf, dir: &Path, settings: &str) -> Result<Server> {
        let port = free_port();
        fs::create_dir_all(dir)?;
        let place = format!("port {port}\nbind 127.0.0.1\ndir {}\n", dir.display());
        fs::write(dir.with_extension("conf"), place + settings + "\n")?;
        Ok(Server { port, dir: dir.to_owned(), arguments: Vec::new(), program, child: None })
    }

    pub fn spawn(&mut self) -> Result {
        let log = File::options().create(true).append(true).open(self.dir.with_extension("log"))?;
        let mut command = Command::new(&self.program);
        // Under this name, our server takes the arguments of Redis.
        command.arg0("redis-server");
        command.arg(self.dir.with_extension("conf")).args(&self.arguments);
        self.child =
            Some(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    /// Waits until the server has loaded its data.
    pub fn await_start(&mut self) -> Result {
        eventually("the start of a server", || {
            self.check_alive()?;
            Ok(info(self.port, "loading")? != "1")
        })
        .map_err(|failure| match self.log().contains("already in use") {
            true => Failure::Disturbed("another process has taken a port".into()),
            false => failure,
        })
    }

    pub fn start(&mut self) -> Result {
        self.spawn()?;
        self.await_start()
    }

    /// Fails if the process has ended by itself.
    pub fn check_alive(&mut self) -> Result {
        match self.child.as_mut().map(Child::try_wait).transpose()?.flatten() {
            Some(status) => fault(format!("a server has ended, {status}\n{}", self.end_of_log())),
            None => Ok(()),
        }
    }

    /// A graceful shutdown, which must succeed.
    pub fn stop(&mut self) -> Result {
        let Some(child) = &mut self.child else { return Ok(()) };
        kill_process(Pid::from_child(child), Signal::TERM).map_err(std::io::Error::from)?;
        eventually("the end of a server", || Ok(child.try_wait()?.is_some()))?;
        let status = child.wait()?;
        self.child = None;
        if !status.success() {
            return fault(format!("shutdown failed, {status}\n{}", self.end_of_log()));
        }
        Ok(())
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn log(&self) -> String {
        let bytes = fs::read(self.dir.with_extension("log")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn end_of_log(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(6)..].join("\n")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Runs a program that must succeed, and returns what it has printed.
pub fn run(program: &Path, arguments: &[&str]) -> Result<String> {
    let output = tempfile::NamedTempFile::new()?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    let file = output.as_file();
    let mut child = command.stdout(file.try_clone()?).stderr(file.try_clone()?).spawn()?;
    let ended = eventually("its end", || Ok(child.try_wait()?.is_some()));
    let _ = child.kill();
    let status = child.wait()?;
    let printed = String::from_utf8_lossy(&fs::read(output.path())?).into_owned();
    if ended.is_err() || !status.success() {
        return fault(format!(
            "`{}` failed, {status}\n{}",
            arguments.join(" "),
            printed.trim_end()
        ));
    }
    Ok(printed)
}
