//! Executes a golden script line by line and collects the output of each line.

use std::collections::HashMap;
use std::time::Duration;

use aryavarth_testkit::golden::{
    preserve_matching_patterns, run_steps, show, split_args, unescape,
};
use aryavarth_testkit::{Connection, Reply, TIMEOUT, encode_request, poll};

use crate::host::GoldenServer;

/// The name of the connection that a script uses until it switches to another one.
const FIRST: &str = "";
/// How long the connection must be silent before `!raw` stops reading.
const QUIET: Duration = Duration::from_millis(250);
/// How long to wait for a reply. Commands that test size limits take seconds even on an idle
/// machine.
const REPLY_TIMEOUT: Duration = TIMEOUT.saturating_mul(5);

struct Session {
    host: GoldenServer,
    clients: HashMap<String, Connection>,
    current: String,
}

/// Runs a script and returns its text with the actual replies filled in.
pub fn run(script: &str) -> String {
    let mut session =
        Session { host: GoldenServer::new(), clients: HashMap::new(), current: FIRST.to_owned() };
    let out =
        run_steps(script, &['>', '@', '!', '~'], |line, expected| session.follow(line, expected));
    session.clients.clear();
    session.host.stop();
    out
}

impl Session {
    /// Executes one script line and returns its output. For `!raw` and `~>` lines, it waits for the
    /// expected output, which a slow server may produce late.
    fn follow(&mut self, line: &str, expected: &[&str]) -> Vec<String> {
        let merge = |actual: String| {
            preserve_matching_patterns(expected, &actual.lines().collect::<Vec<_>>())
        };
        if let Some(bytes) = line.strip_prefix("!raw ") {
            self.send(&unescape(bytes));
            return merge(self.receive_raw(expected.len()));
        }
        let Some(line) = line.strip_prefix('~') else { return merge(self.perform(line)) };
        let found = poll(TIMEOUT, || Some(merge(self.perform(line))).filter(|it| it == expected));
        found.unwrap_or_else(|| merge(self.perform(line)))
    }

    /// Reads at least the given number of lines of raw output, and then continues until the
    /// connection goes quiet.
    fn receive_raw(&mut self, lines: usize) -> String {
        let mut received = Vec::new();
        let end = poll(TIMEOUT, || {
            let (bytes, end) = self.client().read_until_idle(QUIET);
            received.extend(bytes);
            (end == Reply::Closed || show::format_raw_bytes(&received).lines().count() >= lines)
                .then_some(end)
        });
        show::format_raw_bytes(&received)
            + if end == Some(Reply::Closed) { "(closed)\n" } else { "" }
    }

    /// Executes a command or directive once and returns its output.
    fn perform(&mut self, line: &str) -> String {
        if let Some(name) = line.strip_prefix('@') {
            self.current = name.to_owned();
            return String::new();
        }
        if let Some(command) = line.strip_prefix("> ") {
            let words = split_args(command).unwrap_or_else(|| panic!("unbalanced quotes: {line}"));
            self.send(&encode_request(&words));
            return show::format_reply(&self.client().read_reply_or_eof());
        }
        let (directive, rest) = line.split_once(' ').unwrap_or((line, ""));
        match directive {
            "!config" => {
                let (name, value) = rest.split_once(' ').unwrap_or((rest, ""));
                self.host.set(name, value);
            }
            "!cluster" => {
                let shards = rest.parse().unwrap_or_else(|_| panic!("no number: {rest:?}"));
                self.host.configure_as_node((shards > 0).then_some(shards));
            }
            "!restart" => {
                self.clients.clear();
                self.host.stop();
            }
            "!sleep" => self.host.sleep(span(rest)),
            "!send" => self.send(&unescape(rest)),
            "!block" => {
                let blocked = self.host.blocked_clients();
                self.send(&unescape(rest));
                self.host.await_newly_blocked_client(&blocked);
            }
            "!saved" => self.host.wait_for_bgsave(),
            "!read" => return show::format_reply(&self.client().read_reply_or_eof()),
            "!close" => drop(self.clients.remove(&self.current)),
            _ => panic!("not a line of a script: {line:?}"),
        }
        String::new()
    }

    /// Sends bytes on the current connection. Errors are ignored, because the next read reports a
    /// closed connection.
    fn send(&mut self, bytes: &[u8]) {
        let _ = self.client().send_bytes(bytes);
    }

    fn client(&mut self) -> &mut Connection {
        let socket = self.host.socket();
        let client = self.clients.entry(self.current.clone());
        client.or_insert_with(|| {
            Connection::open_unix(&socket).unwrap().with_timeout(REPLY_TIMEOUT).unwrap()
        })
    }
}

fn span(text: &str) -> Duration {
    let millis = text.strip_suffix("ms").and_then(|number| number.parse().ok());
    Duration::from_millis(millis.unwrap_or_else(|| panic!("no span: {text:?}")))
}
