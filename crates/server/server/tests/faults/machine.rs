//! A server on a simulated disk, and clients of it.

use std::path::Path;
use std::sync::Arc;

use aryavarth::Durability;
use aryavarth::disk::sim::SimDisk;
use aryavarth_server::{Server, start_on};
use aryavarth_settings::Config;
use aryavarth_testkit::TestServer;
use redis::{Connection, ErrorKind, RedisError, RedisResult, Value};

use crate::embedded::Embedded;

/// Where the store is on the simulated disk.
pub const DIRECTORY: &str = "/store";

/// A server on a simulated disk; its socket is in a real directory.
pub struct Machine(Embedded);

impl Machine {
    pub fn start(disk: &SimDisk, durability: Durability) -> Machine {
        Machine::start_with(disk, |config| config.durability = durability)
    }

    pub fn start_with(disk: &SimDisk, configure: impl FnOnce(&mut Config)) -> Machine {
        let setup = TestServer::new().set("dir", DIRECTORY).set("segment-size", 64 << 10);
        Machine(Embedded::start_by(setup, |mut config, sources| {
            configure(&mut config);
            start_on(Arc::new(disk.clone()), config, sources)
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

    /// Ends the server, however well that goes on a broken machine.
    pub fn stop(&mut self) {
        let _ = self.0.stop();
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.stop();
    }
}

pub fn connect(socket: &Path) -> Connection {
    let url = format!("redis+unix://{}", socket.display());
    redis::Client::open(url).unwrap().get_connection().unwrap()
}

/// Runs a command given as one line of words without spaces.
pub fn run(client: &mut Connection, line: &str) -> RedisResult<Value> {
    let mut words = line.split(' ');
    let mut command = redis::cmd(words.next().unwrap());
    words.for_each(|word| {
        command.arg(word);
    });
    command.query(client)
}

/// The code of an error reply, such as `MISCONF`; panics if it is another kind of error.
pub fn code(error: &RedisError) -> String {
    let code = error.code().unwrap_or_else(|| panic!("not an error reply: {error:?}"));
    assert_ne!(error.kind(), ErrorKind::Io, "{error}");
    code.to_owned()
}
