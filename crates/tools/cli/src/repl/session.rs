//! A client session that remembers its credentials, database and protocol across reconnects.
//!
//! Invariants:
//! - A command is never executed twice. If the connection breaks before the reply arrives, the
//!   error reports that the outcome is unknown. A command is resent only after `MOVED`, which
//!   guarantees that it did not run, and the session then stays on the new node.
//! - A reconnect restores the credentials, database and protocol, but an open transaction is lost.
//!   In `redis-cli` mode, only `SELECT` is remembered, and not `AUTH` or `HELLO`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use aryavarth_client::{
    ConnectionError, LoginCredentials, NodeAddress, RedirectTracker, parse_moved_target,
};
use aryavarth_resp::{Command, ErrorReply, Value};

use super::complete::CommandDocs;
use super::printer::Printer;
use crate::failure::Result;
use crate::remote::{CliFlavor, CommandAccess, Endpoint, Protocol, ServerConnection};

/// How often to check for Ctrl-C while waiting for a reply.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for fetching the server's command documentation.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a `MOVED` redirection is followed or printed as an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RedirectPolicy {
    Follow,
    Print,
}

/// How the wait for a command's reply ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitOutcome {
    Answered,
    /// The user stopped waiting with Ctrl-C.
    Interrupted,
}

/// The result of a command on one node.
enum Asked {
    Ended(WaitOutcome),
    /// The node redirected the command to this address.
    Elsewhere(NodeAddress),
}

/// A session with a server.
pub struct Session {
    endpoint: Endpoint,
    link: Option<ServerConnection>,
    on_moved: RedirectPolicy,
    /// Whether a transaction is open.
    in_transaction: bool,
    /// Set by the Ctrl-C handler, and cleared when it is read.
    interrupted: Arc<AtomicBool>,
    /// Timeout for replies. `None` waits until Ctrl-C.
    timeout: Option<Duration>,
}

impl Session {
    /// Creates a session without connecting yet. `timeout` applies only to non-blocking commands.
    pub fn new(endpoint: Endpoint, on_moved: RedirectPolicy, timeout: Option<Duration>) -> Session {
        let link = None;
        let in_transaction = false;
        let interrupted = Arc::default();
        Session { endpoint, link, on_moved, in_transaction, interrupted, timeout }
    }

    pub fn dialect(&self) -> CliFlavor {
        self.endpoint.dialect
    }

    /// Returns the flag that cancels the wait for a reply when it is set.
    pub fn interrupt_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.interrupted)
    }

    /// Returns the prompt string, which shows the address, the database and any open transaction.
    pub fn prompt(&self) -> String {
        if self.link.is_none() {
            return "not connected> ".to_owned();
        }
        let database = match self.endpoint.address.database {
            None | Some(0) => String::new(),
            Some(database) => format!("[{database}]"),
        };
        let transaction = if self.in_transaction { "(TX)" } else { "" };
        format!("{}{database}{transaction}> ", self.endpoint.address)
    }

    /// Returns the server's name for use in messages.
    pub fn server_name(&self) -> String {
        self.endpoint.address.to_string()
    }

    /// Fetches the documentation of the server's commands. Returns `None` if the session is not
    /// connected.
    pub fn fetch_command_docs(&mut self) -> Option<CommandDocs> {
        let link = self.link.as_mut()?;
        link.set_timeout(Some(TIMEOUT));
        let commands = CommandDocs::fetch(link);
        link.set_timeout(Some(POLL_INTERVAL));
        // Disconnect after an error, so that a late reply is not mistaken for the reply to the next
        // command.
        if commands.is_err() {
            self.disconnect();
        }
        Some(commands.unwrap_or_default())
    }

    /// Checks, without blocking, whether the connection is still open. If the server has closed it,
    /// the connection and any open transaction are discarded.
    pub fn is_connected(&mut self) -> bool {
        if self.link.as_ref().is_some_and(ServerConnection::is_closed) {
            self.disconnect();
        }
        self.link.is_some()
    }

    pub fn is_in_transaction(&self) -> bool {
        self.in_transaction
    }

    /// Opens a new connection, authenticates and negotiates the protocol.
    pub fn connect(&mut self) -> Result<()> {
        self.disconnect();
        self.link().map(drop)
    }

    /// Returns the current connection, opening one if necessary.
    fn link(&mut self) -> Result<&mut ServerConnection> {
        let link = match self.link.take() {
            Some(link) => link,
            None => {
                let mut link = self.endpoint.connect()?;
                link.set_timeout(Some(POLL_INTERVAL));
                link
            }
        };
        Ok(self.link.insert(link))
    }

    /// Connects without credentials. Used after the server has rejected them.
    pub fn connect_unauthenticated(&mut self) -> Result<()> {
        self.endpoint.login = None;
        let protocol = std::mem::replace(&mut self.endpoint.protocol, Protocol::Resp2);
        let connected = self.connect();
        self.endpoint.protocol = protocol;
        connected
    }

    fn disconnect(&mut self) {
        self.link = None;
        self.in_transaction = false;
    }

    /// Sends a command and prints its replies. A connection that fails is closed.
    pub fn send_and_print(
        &mut self,
        words: &[Vec<u8>],
        printer: &mut Printer<'_>,
    ) -> Result<WaitOutcome> {
        self.link()?;
        if is_named(words, &SUBSCRIBING) {
            printer.print_subscribe_notice()?;
        }
        let mut moves = RedirectTracker::default();
        loop {
            match self.ask_here(words, &mut moves, printer)? {
                Asked::Ended(end) => return Ok(end),
                Asked::Elsewhere(place) => self.go_to(&place)?,
            }
        }
    }

    /// Returns whether Ctrl-C was pressed since the last call, and clears the flag.
    pub fn was_interrupted(&self) -> bool {
        self.interrupted.swap(false, Ordering::Relaxed)
    }

    /// Moves the session to another cluster node. If that node is unreachable, `aryavarth cli`
    /// falls back to the previous node for its next connection.
    fn go_to(&mut self, place: &NodeAddress) -> Result<()> {
        let there = self.endpoint.for_node(place);
        let here = std::mem::replace(&mut self.endpoint, there);
        let connected = self.connect();
        if connected.is_err() && self.dialect() == CliFlavor::Aryavarth {
            self.endpoint = here;
        }
        connected
    }

    /// Returns the node to resend the command to, if `error` is a redirection that should be
    /// followed.
    fn redirection(&self, error: &ErrorReply, moves: &mut RedirectTracker) -> Option<NodeAddress> {
        match self.dialect() {
            _ if self.on_moved == RedirectPolicy::Print || self.in_transaction => None,
            CliFlavor::Aryavarth => moves.follow_redirect(error),
            CliFlavor::RedisCli => parse_moved_target(error),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "a timeout of a client is no part of the store")]
    fn ask_here(
        &mut self,
        words: &[Vec<u8>],
        moves: &mut RedirectTracker,
        printer: &mut Printer<'_>,
    ) -> Result<Asked> {
        if let Err(broken) = self.link()?.send(&words.iter().collect::<Command>().to_resp_bytes()) {
            return self.fail(&broken, CommandAccess::Reads);
        }
        // Counts the outstanding replies. Once it reaches zero, the connection only streams
        // messages, as after `SUBSCRIBE` or `MONITOR`.
        let mut left = expected_replies(words);
        let since = Instant::now();
        let timeout = self.timeout.filter(|_| !may_block(words));
        let is_late = || timeout.is_some_and(|timeout| since.elapsed() >= timeout);
        loop {
            match self.link()?.receive() {
                Ok(value) if left == 0 || is_message(&value) => {
                    if self.dialect() == CliFlavor::Aryavarth
                        || is_endless(words, &value)
                        || left == 0
                    {
                        printer.print_reply(&value, words)?;
                    }
                }
                Ok(value) => {
                    if let Value::Error(error) = &value
                        && let Some(place) = self.redirection(error, moves)
                    {
                        printer.print_redirect(error, &place)?;
                        return Ok(Asked::Elsewhere(place));
                    }
                    self.track_state(words, &value);
                    printer.print_reply(&value, words)?;
                    if !is_endless(words, &value) {
                        return Ok(Asked::Ended(WaitOutcome::Answered));
                    }
                    left -= 1;
                }
                Err(ConnectionError::Timeout) if left == 0 || !is_late() => {}
                // A server that shuts down closes the connection without a reply.
                Err(ConnectionError::Closed) if is_named(words, &["shutdown"]) => {
                    self.disconnect();
                    return Ok(Asked::Ended(WaitOutcome::Answered));
                }
                Err(broken) => return self.fail(&broken, effect(words)),
            }
            if self.was_interrupted() {
                // Reconnect, because replies to the interrupted command may still arrive on the old
                // connection.
                self.connect()?;
                return Ok(Asked::Ended(WaitOutcome::Interrupted));
            }
        }
    }

    fn fail(&mut self, broken: &ConnectionError, effect: CommandAccess) -> Result<Asked> {
        let failure = self.link()?.connection_lost_error(broken, effect);
        self.disconnect();
        Err(failure)
    }

    /// Tracks changes that a command makes to the connection state, such as `SELECT`, `AUTH` or
    /// `MULTI`.
    fn track_state(&mut self, words: &[Vec<u8>], reply: &Value) {
        let is_done = reply.is_ok();
        let lowered = lowered(words);
        let lowered: Vec<&str> = lowered.iter().map(String::as_str).collect();
        match lowered[..] {
            ["select", number] if is_done => {
                self.endpoint.address.database = number.parse().ok();
            }
            _ if self.dialect() == CliFlavor::RedisCli => {}
            ["multi"] if is_done => self.in_transaction = true,
            ["exec" | "discard"] => self.in_transaction = false,
            ["reset"] if !matches!(reply, Value::Error(_)) => {
                self.in_transaction = false;
                self.endpoint.address.database = None;
                self.endpoint.protocol = Protocol::Resp2;
                self.endpoint.login = None;
            }
            ["auth", ..] if is_done => self.endpoint.login = login(&words[1..]),
            ["hello", version, ref rest @ ..] if !matches!(reply, Value::Error(_)) => {
                self.endpoint.protocol =
                    if version == "3" { Protocol::Resp3 } else { Protocol::Resp2 };
                if let Some(at) = rest.iter().position(|word| *word == "auth") {
                    // The offset of 3 skips `HELLO`, the version and the `AUTH` keyword.
                    self.endpoint.login = words.get(at + 3..at + 5).and_then(login);
                }
            }
            _ => {}
        }
    }
}

/// Returns whether a command is exempt from the reply timeout, because it blocks or its run time
/// depends on the number of keys.
fn may_block(words: &[Vec<u8>]) -> bool {
    let name = words.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
    matches!(&name[..], b"wait" | b"waitaof" | b"xread" | b"xreadgroup")
        || matches!(&name[..], b"flushall" | b"flushdb" | b"keys" | b"dbsize" | b"save" | b"bgsave")
        || (name.starts_with(b"b") && name.ends_with(b"pop"))
        || matches!(&name[..], b"blmove" | b"blmovem" | b"brpoplpush")
        || matches!(&name[..], b"bzpopmin" | b"bzpopmax" | b"bzmove")
}

/// Converts arguments to lowercase strings for case-insensitive matching. Invalid UTF-8 is
/// replaced.
fn lowered(words: &[Vec<u8>]) -> Vec<String> {
    words.iter().map(|word| String::from_utf8_lossy(word).to_ascii_lowercase()).collect()
}

fn login(words: &[Vec<u8>]) -> Option<LoginCredentials> {
    let text = |word: &[u8]| String::from_utf8(word.to_vec()).ok();
    match words {
        [password] => Some(LoginCredentials { user: None, password: password.clone() }),
        [user, password] => Some(LoginCredentials { user: text(user), password: password.clone() }),
        _ => None,
    }
}

/// Classifies a command as a read, for which a lost reply is harmless, or as a possible write. Only
/// the most common read commands are recognized.
fn effect(words: &[Vec<u8>]) -> CommandAccess {
    const READING: [&str; 18] = [
        "get",
        "mget",
        "ttl",
        "pttl",
        "exists",
        "strlen",
        "getrange",
        "type",
        "keys",
        "scan",
        "dbsize",
        "info",
        "ping",
        "echo",
        "command",
        "time",
        "monitor",
        "subscribe",
    ];
    let is_reading = words.first().is_some_and(|word| {
        READING.iter().any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
    });
    if is_reading { CommandAccess::Reads } else { CommandAccess::Writes }
}

fn is_named(words: &[Vec<u8>], names: &[&str]) -> bool {
    words
        .first()
        .is_some_and(|word| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes())))
}

const SUBSCRIBING: [&str; 3] = ["subscribe", "psubscribe", "ssubscribe"];

/// Returns the number of replies to expect: one per channel for subscribe commands, and otherwise
/// one.
fn expected_replies(words: &[Vec<u8>]) -> usize {
    if is_named(words, &SUBSCRIBING) { (words.len() - 1).max(1) } else { 1 }
}

/// Returns whether `reply` starts an unbounded stream of messages, as after a successful
/// `SUBSCRIBE` or `MONITOR`.
fn is_endless(words: &[Vec<u8>], reply: &Value) -> bool {
    match reply {
        Value::Error(_) => false,
        Value::Simple(text) if text == "QUEUED" => false,
        _ => is_named(words, &["monitor"]) || is_named(words, &SUBSCRIBING),
    }
}

/// Returns whether `value` is an unsolicited push message. Subscription confirmations are also
/// pushes, but count as replies.
fn is_message(value: &Value) -> bool {
    let confirms = |kind: &str| kind.ends_with("subscribe");
    matches!(value, Value::Push { kind, .. } if !confirms(kind))
}

#[cfg(test)]
mod tests {
    use aryavarth_client::Address;
    use aryavarth_resp::ReplyDecoder;

    use super::*;

    fn session() -> Session {
        let endpoint = Endpoint::plaintext(Address::local(), Duration::from_secs(1));
        Session::new(endpoint, RedirectPolicy::Follow, None)
    }

    fn words(line: &str) -> Vec<Vec<u8>> {
        line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
    }

    fn learn(session: &mut Session, line: &str, reply: &str) {
        let reply = ReplyDecoder::default().decode(&mut format!("{reply}\r\n").as_bytes());
        session.track_state(&words(line), &reply.unwrap().unwrap());
    }

    #[test]
    fn connection_state_is_kept_for_the_next_connection() {
        let mut session = session();
        learn(&mut session, "SELECT 3", "+OK");
        learn(&mut session, "select 4", "-ERR DB index is out of range");
        assert_eq!(session.endpoint.address.database, Some(3));
        learn(&mut session, "AUTH ann secret", "+OK");
        let login = session.endpoint.login.clone().unwrap();
        assert_eq!((login.user.as_deref(), &login.password[..]), (Some("ann"), &b"secret"[..]));
        learn(&mut session, "auth wrong", "-WRONGPASS");
        assert!(session.endpoint.login == Some(login));
        learn(&mut session, "HELLO 3 AUTH bob other", "%0");
        assert_eq!(session.endpoint.protocol, Protocol::Resp3);
        assert!(session.endpoint.login.as_ref().unwrap().password == b"other");
        learn(&mut session, "hello 2", "*0");
        assert_eq!(session.endpoint.protocol, Protocol::Resp2);
        assert!(session.endpoint.login.is_some());
        learn(&mut session, "reset", "+RESET");
        assert!(session.endpoint.login.is_none() && session.endpoint.address.database.is_none());
    }

    #[test]
    fn transactions_begin_and_end() {
        let mut session = session();
        learn(&mut session, "multi", "+OK");
        learn(&mut session, "select 3", "+QUEUED");
        assert!(session.is_in_transaction() && session.endpoint.address.database.is_none());
        learn(&mut session, "EXEC", "-EXECABORT");
        assert!(!session.is_in_transaction());
    }

    #[test]
    fn some_commands_have_many_replies() {
        assert_eq!(expected_replies(&words("SUBSCRIBE a b")), 2);
        assert_eq!(expected_replies(&words("get a b")), 1);
        let ok = Value::Simple("OK".to_owned());
        assert!(is_endless(&words("monitor"), &ok));
        assert!(!is_endless(&words("monitor"), &Value::Simple("QUEUED".to_owned())));
        assert!(!is_endless(&words("get k"), &ok));
    }

    #[test]
    fn the_prompt_says_when_there_is_no_connection() {
        assert_eq!(session().prompt(), "not connected> ");
    }
}
