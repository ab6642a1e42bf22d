//! Runs real processes: servers that are killed when their handle is dropped, and one-off
//! command-line programs.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use aryavarth_testkit::{Log, Process};

use crate::client::info;
use crate::failure::{Result, eventually, fail_with};

pub fn free_port() -> u16 {
    aryavarth_testkit::free_port("127.0.0.1")
}

pub fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// A Redis or Aryavarth server process. For the data directory `DIR`, its configuration is in
/// `DIR.conf` and its log in `DIR.log`.
pub struct Server {
    pub port: u16,
    pub dir: PathBuf,
    /// Command-line arguments that follow the path of the configuration file.
    pub arguments: Vec<String>,
    pub environment: Vec<(&'static str, PathBuf)>,
    /// Whether to evict the server's files from the page cache at startup, so that requests have to
    /// read from disk.
    pub starts_cold: bool,
    pub program: PathBuf,
    log: Log,
    process: Option<Process>,
}

impl Server {
    /// Prepares a server without starting it. `settings` contains lines for its `redis.conf`.
    pub fn new(program: PathBuf, dir: &Path, settings: &str) -> Result<Server> {
        fs::create_dir_all(dir)?;
        let server = Server {
            port: free_port(),
            dir: dir.to_owned(),
            arguments: Vec::new(),
            environment: Vec::new(),
            starts_cold: false,
            program,
            log: Log(dir.with_extension("log")),
            process: None,
        };
        server.configure(settings)?;
        Ok(server)
    }

    /// Rewrites the server's configuration file with `settings`.
    pub fn configure(&self, settings: &str) -> Result {
        let place = format!("port {}\nbind 127.0.0.1\ndir {}\n", self.port, self.dir.display());
        Ok(fs::write(self.dir.with_extension("conf"), place + settings + "\n")?)
    }

    pub fn spawn(&mut self) -> Result {
        self.drop_pages_if_cold();
        let mut command = Command::new(&self.program);
        // When invoked as `redis-server`, Aryavarth accepts the same arguments as Redis.
        command.arg0("redis-server");
        command.arg(self.dir.with_extension("conf")).args(&self.arguments);
        command.envs(self.environment.iter().cloned());
        self.process = Some(Process::spawn(&mut command, &self.log)?);
        // Allow the process to exit during startup, because some test events expect the server to
        // refuse to start. `check_startup_error` reports such an exit.
        self.allow_exit();
        Ok(())
    }

    /// Waits until the server has loaded its data.
    pub fn wait_until_loaded(&mut self) -> Result {
        eventually("the start of a server", || {
            self.check_startup_error()?;
            Ok(info(self.port, "loading")? != "1")
        })?;
        self.process.iter().for_each(Process::expect_no_exit);
        // Evict the files again, because recovery has brought the end of the log back into the page
        // cache.
        self.drop_pages_if_cold();
        Ok(())
    }

    fn drop_pages_if_cold(&self) {
        if self.starts_cold {
            drop_pages(&self.dir);
        }
    }

    pub fn start(&mut self) -> Result {
        self.spawn()?;
        self.wait_until_loaded()
    }

    /// Starts the server. If it refuses to start and exits with a nonzero code, returns the last
    /// line of its log.
    pub fn try_start(&mut self) -> Result<Option<String>> {
        let Err(failure) = self.start() else { return Ok(None) };
        match self.process.as_ref().and_then(Process::status).and_then(|status| status.code()) {
            None | Some(0) => Err(failure),
            Some(_) => Ok(Some(self.log().lines().last().unwrap_or_default().to_owned())),
        }
    }

    /// Sends a signal to the server. `signal` is written as for the `kill` command, such as
    /// `-STOP`.
    pub fn signal(&self, signal: &str) {
        self.process.iter().for_each(|process| process.signal(signal));
    }

    pub fn allow_exit(&self) {
        self.process.iter().for_each(Process::allow_exit);
    }

    /// Fails if the server has refused to start.
    pub fn check_startup_error(&self) -> Result {
        match self.process.as_ref().and_then(Process::status) {
            Some(status) => fail_with(format!("a server has ended, {status}\n{}", self.log.tail())),
            None => Ok(()),
        }
    }

    /// Shuts the server down with `SIGTERM`, and fails unless it exits successfully.
    pub fn stop(&mut self) -> Result {
        self.signal("-TERM");
        self.await_exit()
    }

    /// Requests a graceful shutdown, which must fail with this exit code.
    pub fn stop_expecting_exit_code(&mut self, code: i32) -> Result {
        match self.process.take().and_then(|mut process| process.terminate()) {
            Some(status) if status.code() == Some(code) => Ok(()),
            status => {
                fail_with(format!("wanted exit code {code}, found {status:?}\n{}", self.log.tail()))
            }
        }
    }

    /// Waits for a graceful shutdown to finish, and fails unless the server exits successfully.
    pub fn await_exit(&mut self) -> Result {
        let Some(mut process) = self.process.take() else { return Ok(()) };
        succeeded("shutdown", process.await_exit(), &self.log.tail())
    }

    pub fn kill(&mut self) {
        drop(self.process.take());
    }

    pub fn log(&self) -> String {
        self.log.text()
    }
}

/// Evicts all files under `dir` from the page cache, skipping any that a server deletes
/// concurrently.
fn drop_pages(dir: &Path) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    for path in entries.flatten().map(|entry| entry.path()).filter(|path| !path.is_symlink()) {
        if path.is_dir() {
            drop_pages(&path);
        } else if path.is_file()
            && let Ok(file) = fs::File::open(&path)
        {
            // Sync first, because the kernel does not evict dirty pages.
            let _ = file.sync_data();
            #[cfg(target_os = "linux")]
            let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        }
    }
}

/// Runs a program that must succeed, and returns its output.
pub fn run(program: &Path, arguments: &[&str]) -> Result<String> {
    let output = tempfile::NamedTempFile::new()?;
    let log = Log(output.path().to_owned());
    let status = Process::spawn(Command::new(program).args(arguments), &log)?.await_exit();
    let printed = log.text();
    succeeded(&format!("`{}`", arguments.join(" ")), status, printed.trim_end())?;
    Ok(printed)
}

fn succeeded(what: &str, status: Option<ExitStatus>, output: &str) -> Result {
    match status {
        Some(status) if status.success() => Ok(()),
        Some(status) => fail_with(format!("{what} failed, {status}\n{output}")),
        None => fail_with(format!("{what} does not end\n{output}")),
    }
}
