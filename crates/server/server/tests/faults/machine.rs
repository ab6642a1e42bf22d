//! Helpers for running a server on a simulated disk and connecting clients to it.

use std::path::Path;
use std::sync::Arc;

use aryavarth::Durability;
use aryavarth::disk::sim::SimDisk;
use aryavarth_server::{Server, start_with_disk};
use aryavarth_settings::Config;
use aryavarth_testkit::TestServer;
use redis::{Connection, ErrorKind, RedisError, RedisResult, Value};

use crate::embedded::InProcessServer;

/// The path of the store on the simulated disk.
pub const DIRECTORY: &str = "/store";

/// An in-process server that stores its data on a simulated disk. Only its Unix socket is on the
/// real file system.
pub struct SimDiskServer(InProcessServer);

impl SimDiskServer {
    pub fn start(disk: &SimDisk, durability: Durability) -> SimDiskServer {
        SimDiskServer::start_with(disk, |config| config.durability = durability)
    }

    pub fn start_with(disk: &SimDisk, configure: impl FnOnce(&mut Config)) -> SimDiskServer {
        let setup = TestServer::new().set("dir", DIRECTORY).set("segment-size", 64 << 10);
        SimDiskServer(InProcessServer::start_with_launcher(setup, |mut config, sources| {
            configure(&mut config);
            start_with_disk(Arc::new(disk.clone()), config, sources)
        }))
    }

    pub fn server(&self) -> &Arc<Server> {
        self.0.server()
    }

    pub fn client(&self) -> Connection {
        connect(self.0.socket())
    }

    pub fn socket(&self) -> &Path {
        self.0.socket()
    }

    /// Stops the server, ignoring any error caused by injected faults.
    pub fn stop(&mut self) {
        let _ = self.0.stop();
    }
}

impl Drop for SimDiskServer {
    fn drop(&mut self) {
        self.stop();
    }
}

pub fn connect(socket: &Path) -> Connection {
    let url = format!("redis+unix://{}", socket.display());
    redis::Client::open(url).unwrap().get_connection().unwrap()
}

/// Runs a command given as space-separated arguments.
pub fn run(client: &mut Connection, line: &str) -> RedisResult<Value> {
    let mut words = line.split(' ');
    let mut command = redis::cmd(words.next().unwrap());
    words.for_each(|word| {
        command.arg(word);
    });
    command.query(client)
}

/// Returns the code of an error reply, such as `MISCONF`. Panics if the error is not a server
/// reply.
pub fn error_code(error: &RedisError) -> String {
    let code = error.code().unwrap_or_else(|| panic!("not an error reply: {error:?}"));
    assert_ne!(error.kind(), ErrorKind::Io, "{error}");
    code.to_owned()
}
