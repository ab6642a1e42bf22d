//! An in-process server and its clients, for the memory tests.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_client::{Connection, ConnectionError};
use aryavarth_node::Start;
use aryavarth_resp::{Command, Value, cmd};
use aryavarth_server::{Server, start_node};
use aryavarth_testkit::TestServer;

use crate::embedded::Embedded;

pub const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Host(Embedded);

impl Host {
    pub fn start(settings: &[(&str, &str)]) -> Host {
        Host::start_node(settings, Start::Resume)
    }

    pub fn start_node(settings: &[(&str, &str)], start: Start) -> Host {
        let durability = if start == Start::Resume { &[("durability", "os")][..] } else { &[] };
        let setup = TestServer::new().set("bind", "127.0.0.1").set("io-threads", 1);
        let setup = setup.set_all(durability).set_all(settings);
        Host(Embedded::start_by(setup, |config, sources| start_node(config, sources, start)))
    }

    pub fn server(&self) -> &Arc<Server> {
        self.0.server()
    }

    pub fn client(&self) -> Client {
        let stream = self.0.stream();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Client { connection: Connection::new(stream) }
    }
}

pub struct Client {
    pub connection: Connection<UnixStream>,
}

impl Client {
    /// Sends the requests and returns all replies and push messages received until they complete,
    /// or `None` if the connection closes.
    pub fn ask(&mut self, requests: &[Command]) -> Option<Vec<Value>> {
        let mut bytes = Vec::new();
        let mut replies = Vec::new();
        requests.iter().chain([&cmd("ECHO").arg("end")]).for_each(|it| it.pack_into(&mut bytes));
        self.connection.send(&bytes).ok()?;
        loop {
            match self.connection.receive() {
                Ok(Value::Bulk(text)) if text == b"end" => return Some(replies),
                Ok(reply) => replies.push(reply),
                Err(ConnectionError::Invalid(error)) => panic!("{error}"),
                Err(_) => return None,
            }
        }
    }

    /// Sends the requests and returns the first error reply, or `"closed"` if the connection
    /// closes.
    pub fn error(&mut self, requests: &[Command]) -> Option<String> {
        let Some(replies) = self.ask(requests) else { return Some("closed".to_owned()) };
        let error = replies.iter().find(|reply| matches!(reply, Value::Error(_)))?;
        Some(format!("{error:?}").chars().take(200).collect())
    }

    #[track_caller]
    pub fn run(&mut self, requests: &[Command]) {
        assert_eq!(self.error(requests), None);
    }
}

pub fn words(text: &str) -> Command {
    text.split(' ').map(str::as_bytes).collect()
}
