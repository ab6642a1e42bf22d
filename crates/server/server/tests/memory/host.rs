//! An in-process server and its clients, for the memory tests.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_client::{Connection, ConnectionError};
use aryavarth_node::StartupMode;
use aryavarth_resp::{Command, Value, cmd};
use aryavarth_server::{Server, start_node};
use aryavarth_testkit::TestServer;

use crate::embedded::InProcessServer;

pub const TIMEOUT: Duration = Duration::from_secs(120);

pub struct MeasuredServer(InProcessServer);

impl MeasuredServer {
    pub fn start(settings: &[(&str, &str)]) -> MeasuredServer {
        MeasuredServer::start_node(settings, StartupMode::Resume)
    }

    pub fn start_node(settings: &[(&str, &str)], startup_mode: StartupMode) -> MeasuredServer {
        let durability =
            if startup_mode == StartupMode::Resume { &[("durability", "os")][..] } else { &[] };
        let setup = TestServer::new().set("bind", "127.0.0.1").set("io-threads", 1);
        let setup = setup.set_all(durability).set_all(settings);
        MeasuredServer(InProcessServer::start_with_launcher(setup, |config, sources| {
            start_node(config, sources, startup_mode)
        }))
    }

    pub fn server(&self) -> &Arc<Server> {
        self.0.server()
    }

    pub fn client(&self) -> Client {
        let stream = self.0.connect_raw();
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
    pub fn send_requests(&mut self, requests: &[Command]) -> Option<Vec<Value>> {
        let mut bytes = Vec::new();
        let mut replies = Vec::new();
        requests.iter().chain([&cmd("ECHO").arg("end")]).for_each(|it| it.encode_into(&mut bytes));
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
    pub fn first_error(&mut self, requests: &[Command]) -> Option<String> {
        let Some(replies) = self.send_requests(requests) else { return Some("closed".to_owned()) };
        let error = replies.iter().find(|reply| matches!(reply, Value::Error(_)))?;
        Some(format!("{error:?}").chars().take(200).collect())
    }

    #[track_caller]
    pub fn run(&mut self, requests: &[Command]) {
        assert_eq!(self.first_error(requests), None);
    }
}

pub fn parse_command(text: &str) -> Command {
    text.split(' ').map(str::as_bytes).collect()
}
