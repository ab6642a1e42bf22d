//! Implements `MONITOR`, which streams the commands of all clients.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth_acl::spec::CommandSpec;
use aryavarth_base::clock;
use aryavarth_resp::Args;
use parking_lot::RwLock;

use crate::clients::message::PushContent;
use crate::clients::{Client, ClientId, ConnectionOrigin, Publication, PushDelivery};
use crate::stats::redacted_argument;

/// Length in bytes at which a `MONITOR` line is truncated. The line can still exceed this length,
/// because escaping may turn each byte of the last argument into as many as four bytes.
const MAX_LINE: usize = 1 << 20;

/// Whether a command was issued directly by a client or by a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandIssuer {
    Client,
    /// A script run by the client.
    Script,
}

/// The clients in `MONITOR` mode, grouped by worker.
#[derive(Default)]
pub struct Monitors {
    are_any: AtomicBool,
    by_worker: RwLock<BTreeMap<usize, Arc<[ClientId]>>>,
}

impl Monitors {
    #[inline]
    pub fn has_clients(&self) -> bool {
        self.are_any.load(Ordering::Relaxed)
    }

    pub(super) fn add(&self, client: &Client) {
        self.change(client.worker, |clients| clients.push(client.id));
    }

    pub(super) fn remove(&self, client: &Client) {
        self.change(client.worker, |clients| clients.retain(|other| *other != client.id));
    }

    fn change(&self, worker: usize, change: impl FnOnce(&mut Vec<ClientId>)) {
        let mut by_worker = self.by_worker.write();
        let known = by_worker.remove(&worker);
        let mut clients = known.map_or_else(Vec::new, |known| known.to_vec());
        change(&mut clients);
        if !clients.is_empty() {
            by_worker.insert(worker, clients.into());
        }
        self.are_any.store(!by_worker.is_empty(), Ordering::Relaxed);
    }

    /// Builds the publication that reports a command from `client` to all monitors.
    pub fn build_publication(
        &self,
        client: &Client,
        caller: CommandIssuer,
        command: &CommandSpec,
        args: Args<'_>,
    ) -> Publication {
        let line: Arc<[u8]> = line(client, caller, command, args).into_bytes().into();
        let mut publication = Publication::default();
        for (worker, clients) in &*self.by_worker.read() {
            let to = Arc::clone(clients);
            let content = PushContent::Line(Arc::clone(&line));
            publication.add(*worker, PushDelivery { to, content });
        }
        publication
    }
}

/// Formats a `MONITOR` line as Redis does: `1339518083.107412 [0 127.0.0.1:60866] "keys" "*"`. Very
/// long commands are truncated.
fn line(client: &Client, caller: CommandIssuer, command: &CommandSpec, args: Args<'_>) -> String {
    let now = clock::wall_clock_now();
    let address = match &client.origin {
        _ if caller == CommandIssuer::Script => "lua".to_owned(),
        ConnectionOrigin::File(path) => format!("unix:{}", path.display()),
        other => other.peer_address(),
    };
    let seconds = now.as_secs();
    let micros = now.subsec_micros();
    let database = client.database.load(Ordering::Relaxed);
    let mut line = format!("{seconds}.{micros:06} [{database} {address}]");
    for (number, word) in args.iter().enumerate() {
        let word = redacted_argument(command, args, number).unwrap_or(word);
        let shown = word.len().min(MAX_LINE.saturating_sub(line.len()));
        line.push_str(" \"");
        quote(&word[..shown], &mut line);
        line.push('"');
        if shown < word.len() {
            let bytes = word.len() - shown;
            let words = args.len() - number - 1;
            let _ = write!(line, " ({bytes} more bytes, {words} more arguments)");
            break;
        }
    }
    line.push_str("\r\n");
    line
}

fn quote(word: &[u8], line: &mut String) {
    for byte in word {
        match byte {
            b'\\' | b'"' => line.extend(['\\', char::from(*byte)]),
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            0x07 => line.push_str("\\a"),
            0x08 => line.push_str("\\b"),
            0x20..=0x7e => line.push(char::from(*byte)),
            _ => write!(line, "\\x{byte:02x}").expect("a string takes everything"),
        }
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_acl::spec::SpecialCommand;
    use aryavarth_resp::OwnedRequest;

    use super::*;
    use crate::clients::Clients;

    #[test]
    fn commands_are_shown_as_redis_does() {
        let client = Clients::default().add(ConnectionOrigin::File("/s".into()), 0, 0);
        let shown = |command: &CommandSpec, words: &[&[u8]]| {
            let request = OwnedRequest::from_arguments(words.iter().copied());
            let line = line(&client, CommandIssuer::Client, command, request.args());
            line.split_once(' ').unwrap().1.to_owned()
        };
        assert_eq!(
            shown(&CommandSpec::new("set"), &[b"SET", b"a", b"\"\x01\n\xff"]),
            "[0 unix:/s] \"SET\" \"a\" \"\\\"\\x01\\n\\xff\"\r\n"
        );
        let auth = CommandSpec { special: SpecialCommand::Auth, ..CommandSpec::new("auth") };
        assert_eq!(shown(&auth, &[b"AUTH", b"pw"]), "[0 unix:/s] \"AUTH\" \"(redacted)\"\r\n");
    }

    #[test]
    fn each_worker_gets_a_command_once() {
        let monitors = Monitors::default();
        let clients = Clients::default();
        let add = |worker| clients.add(ConnectionOrigin::File("x".into()), 0, worker);
        let all = [add(0), add(1), add(0)];
        assert!(!monitors.has_clients());
        all.iter().for_each(|client| monitors.add(client));
        let request = OwnedRequest::from_arguments([&b"PING"[..]]);
        assert_eq!(
            monitors
                .build_publication(
                    &all[0],
                    CommandIssuer::Client,
                    &CommandSpec::new("ping"),
                    request.args()
                )
                .deliveries
                .len(),
            2
        );
        all.iter().for_each(|client| monitors.remove(client));
        assert!(!monitors.has_clients());
    }
}
