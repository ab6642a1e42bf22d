//! A server in this process, and its clients.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aryavarth_node::Start;
use aryavarth_resp::{Command, ReplyDecoder, Value, cmd};
use aryavarth_server::{Running, Server, start_node};
use aryavarth_settings::{Config, Sources};

pub const PATIENCE: Duration = Duration::from_secs(120);

pub struct Host {
    running: Option<Running>,
    directory: tempfile::TempDir,
}

impl Host {
    pub fn start(settings: &[(&str, &str)]) -> Host {
        Host::start_node(settings, Start::Resume)
    }

    pub fn start_node(settings: &[(&str, &str)], start: Start) -> Host {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name).display().to_string();
        let (socket, store) = (path("socket"), path("store"));
        let durability = if start == Start::Resume { &[("durability", "os")][..] } else { &[] };
        let own = [
            ("bind", "127.0.0.1"),
            ("port", "0"),
            ("unixsocket", &socket),
            ("dir", &store),
            ("admin-address", ""),
            ("io-threads", "1"),
        ];
        let own = own.iter().filter(|(name, _)| settings.iter().all(|it| it.0 != *name));
        let flags = own.chain(durability).chain(settings);
        let flags = flags.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let sources = Sources { flags, ..Sources::default() };
        let running = start_node(Config::load(&sources).unwrap(), &sources, start).unwrap();
        Host { running: Some(running), directory }
    }

    pub fn server(&self) -> &Arc<Server> {
        self.running.as_ref().unwrap().server()
    }

    pub fn client(&self) -> Client {
        let stream = UnixStream::connect(self.directory.path().join("socket")).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Client { stream, decoder: ReplyDecoder::default(), unread: Vec::new() }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let running = self.running.take().unwrap();
        running.server().end();
        assert!(running.wait().is_ok() || std::thread::panicking());
    }
}

pub struct Client {
    pub stream: UnixStream,
    decoder: ReplyDecoder,
    unread: Vec<u8>,
}

impl Client {
    /// The replies and messages up to the end of these requests. `None` if the connection ends.
    pub fn ask(&mut self, requests: &[Command]) -> Option<Vec<Value>> {
        let (mut bytes, mut replies) = (Vec::new(), Vec::new());
        requests.iter().chain([&cmd("ECHO").arg("end")]).for_each(|it| it.pack_into(&mut bytes));
        self.stream.write_all(&bytes).ok()?;
        let mut bytes = vec![0; 256 << 10];
        loop {
            let mut rest = &self.unread[..];
            while let Some(reply) = self.decoder.decode(&mut rest).unwrap() {
                if matches!(&reply, Value::Bulk(text) if text == b"end") {
                    self.unread = rest.to_vec();
                    return Some(replies);
                }
                replies.push(reply);
            }
            self.unread.drain(..self.unread.len() - rest.len());
            let read = self.stream.read(&mut bytes).ok().filter(|read| *read > 0)?;
            self.unread.extend_from_slice(&bytes[..read]);
        }
    }

    /// The first error among the replies.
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

#[track_caller]
pub fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < PATIENCE, "timeout: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}
