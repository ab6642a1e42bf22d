//! A server connection that reports errors as CLI failures, with the appropriate messages and exit
//! codes.

use std::time::Duration;

use aryavarth_client::{
    Connection, ConnectionError, Info, LeaderWait, Login, Moves, NodeAddress, Stream, moved_to,
};
use aryavarth_resp::{Command, ErrorReason, ErrorReply, Value, cmd};

use super::dialect::{Dialect, complain};
use super::endpoint::{Endpoint, OnClose, Protocol};
use super::replies::{refusal, unexpected};
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Maximum number of times a command is retried on a new connection.
const REPETITIONS: usize = 5;

/// Whether a command may modify data, which determines whether a lost reply leaves its outcome
/// unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Reads,
    Writes,
}

/// A transaction that the server did not run.
#[derive(Debug)]
pub(super) struct Aborted {
    pub error: ErrorReply,
    /// Zero-based index of the rejected command, or `None` if the transaction was rejected as a
    /// whole.
    pub command: Option<usize>,
}

/// An open connection to a server. Replies arrive in the order in which the commands were sent.
pub struct Link {
    connection: Connection,
    name: String,
    endpoint: Endpoint,
    /// Whether the server has sent a valid reply.
    has_answered: bool,
    /// Whether `READONLY` has pinned the connection to its current node.
    is_pinned: bool,
}

impl Link {
    /// Connects and logs in.
    pub fn open(endpoint: &Endpoint) -> Result<Link> {
        let address = &endpoint.address;
        let stream =
            Stream::connect(&address.host, address.port, endpoint.tls.as_ref(), endpoint.timeout)
                .map_err(|error| endpoint.dialect.unreachable(endpoint, &error))?;
        let mut link = Link {
            connection: Connection::new(stream),
            name: address.to_string(),
            endpoint: endpoint.clone(),
            has_answered: false,
            is_pinned: false,
        };
        match endpoint.dialect {
            Dialect::Aryavarth => link.greet()?,
            Dialect::RedisCli => link.greet_as_redis_cli()?,
        }
        Ok(link)
    }

    /// Replaces this connection with one to another node of the cluster.
    pub fn go_to(&mut self, place: &NodeAddress) -> Result<()> {
        if self.place_of(place) != self.place() {
            *self = self.beside(place)?;
        }
        Ok(())
    }

    /// Opens a connection to another node of the cluster, or a second one to this node.
    pub fn beside(&self, place: &NodeAddress) -> Result<Link> {
        Link::open(&self.endpoint.at(place))
    }

    /// Opens a second connection to the same server.
    pub fn again(&self) -> Result<Link> {
        Link::open(&self.endpoint)
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(super) fn place(&self) -> NodeAddress {
        let address = &self.endpoint.address;
        NodeAddress { host: address.host.clone(), port: address.port }
    }

    /// Resolves a node address reported by this server, where an empty host means the server's own.
    pub fn place_of(&self, place: &NodeAddress) -> NodeAddress {
        let host = if place.host.is_empty() { self.place().host } else { place.host.clone() };
        NodeAddress { host, port: place.port }
    }

    /// Selects a database. The selection persists when the connection moves to another node.
    pub fn select(&mut self, database: u64) -> Result<()> {
        if self.endpoint.address.database.unwrap_or(0) != database {
            self.ask(&cmd("SELECT").number(database), Effect::Reads)?;
        }
        self.endpoint.address.database = Some(database);
        Ok(())
    }

    /// Pins the connection to its node, so that a replicated server does not forward it to the
    /// leader.
    pub fn pin(&mut self) -> Result<()> {
        self.ask(&cmd("READONLY"), Effect::Reads)?;
        self.is_pinned = true;
        Ok(())
    }

    /// Identifies this client as cluster-aware, so that a forwarding node answers keyspace-wide
    /// commands for its own shards only. Error replies are ignored, because other servers behave
    /// that way by default.
    pub fn declare_cluster_support(&mut self) -> Result<()> {
        // Unlike `CLIENT SETNAME`, `HELLO` needs no permission.
        let version = if self.endpoint.protocol == Protocol::Resp2 { 2 } else { 3 };
        let hello = cmd("HELLO").number(version).arg("SETNAME").arg("cluster-client");
        self.try_ask(&hello, Effect::Reads).map(drop)
    }

    /// Returns the server's name for use in messages.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the underlying connection, for transferring raw data such as an RDB file.
    pub fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    pub(super) fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Returns the `AUTH` and `SELECT` commands needed after connecting, each with a label for
    /// error messages.
    fn login_steps(&self) -> Vec<(Command, String)> {
        let login = self.endpoint.login.as_ref().map(Login::command);
        let database = self.endpoint.address.database.filter(|database| *database != 0);
        let select =
            database.map(|number| (cmd("SELECT").number(number), format!("SELECT {number}")));
        login.map(|login| (login, "AUTH".to_owned())).into_iter().chain(select).collect()
    }

    /// Performs the handshake as `redis-cli` does: the first error reply is printed, but the
    /// connection stays open.
    fn greet_as_redis_cli(&mut self) -> Result<()> {
        self.set_timeout(None);
        for (step, name) in self.login_steps() {
            if let Value::Error(error) = self.ask_once(&step, Effect::Reads)? {
                complain(&format!("{name} failed: {error}"));
                return Ok(());
            }
        }
        if self.endpoint.protocol != Protocol::Resp2
            && let Value::Error(error) = self.ask_once(&cmd("HELLO").number(3), Effect::Reads)?
            && self.endpoint.protocol == Protocol::Resp3
        {
            complain(&format!("HELLO 3 failed: {error}"));
        }
        Ok(())
    }

    fn greet(&mut self) -> Result<()> {
        let mut greeting = Vec::new();
        let steps = self.login_steps();
        for (step, _) in &steps {
            step.pack_into(&mut greeting);
        }
        // Identify this client in `CLIENT LIST`. Errors from servers that lack `CLIENT SETINFO` are
        // ignored.
        let introductions = [("LIB-NAME", "aryavarth"), ("LIB-VER", env!("CARGO_PKG_VERSION"))];
        for (what, value) in introductions {
            cmd("CLIENT").arg("SETINFO").arg(what).arg(value).pack_into(&mut greeting);
        }
        self.send(&greeting).map_err(|broken| self.lost(&broken, Effect::Reads))?;
        for _ in &steps {
            self.answer(Effect::Reads)?;
        }
        let mut refused = None;
        for _ in introductions {
            match self.receive() {
                Ok(Value::Error(error)) => refused = Some(error),
                Ok(_) => {}
                // Prefer an earlier error reply, because it may explain why the server closed the
                // connection.
                Err(broken) => {
                    return Err(match &refused {
                        Some(error) => refusal(error, &self.endpoint),
                        None => self.lost(&broken, Effect::Reads),
                    });
                }
            }
        }
        if self.endpoint.protocol != Protocol::Resp2 {
            self.ask(&cmd("HELLO").number(3), Effect::Reads)?;
        }
        Ok(())
    }

    /// Fetches and parses a section of `INFO`. Pass `default` for the default sections.
    pub fn info(&mut self, section: &str) -> Result<Info> {
        let reply = self.ask(&cmd("INFO").arg(section), Effect::Reads)?;
        Info::from_reply(&reply).ok_or_else(|| unexpected("INFO", &reply, &self.name))
    }

    /// Checks, without blocking, whether the server has closed the connection.
    pub fn is_closed(&self) -> bool {
        self.connection.get_ref().is_closed()
    }

    /// Sends encoded commands.
    pub fn send(&mut self, commands: &[u8]) -> std::result::Result<(), ConnectionError> {
        self.connection.send(commands)
    }

    /// Reads the next reply or push message, returning error replies as values. The call can be
    /// retried after a timeout.
    pub fn receive(&mut self) -> std::result::Result<Value, ConnectionError> {
        let value = self.connection.receive()?;
        self.has_answered = true;
        Ok(value)
    }

    /// Sets the timeout for replies. `None` waits forever.
    pub fn set_timeout(&mut self, timeout: Option<Duration>) {
        // Ignore errors, because keeping the previous timeout is harmless.
        let _ = self.connection.get_ref().set_read_timeout(timeout);
    }

    /// Sends a command and returns its reply, following redirections and waiting out leader
    /// elections. An error reply is converted to a failure.
    pub fn ask(&mut self, command: &Command, effect: Effect) -> Result<Value> {
        match self.ask_until_led(command, effect)? {
            Value::Error(error) => Err(refusal(&error, &self.endpoint)),
            value => Ok(value),
        }
    }

    /// Sends a command like [`ask`](Link::ask), but returns an error reply as a value.
    pub fn ask_until_led(&mut self, command: &Command, effect: Effect) -> Result<Value> {
        let mut wait = LeaderWait::new(self.endpoint.timeout);
        loop {
            match self.ask_leader(command, effect)? {
                Value::Error(error) if lacks_leader(&error) && wait.again() => {}
                value => return Ok(value),
            }
        }
    }

    /// Sends a command and returns its reply, which may be an error reply. Follows redirections to
    /// other nodes.
    pub fn ask_leader(&mut self, command: &Command, effect: Effect) -> Result<Value> {
        let mut moves = Moves::new(self.endpoint.timeout);
        loop {
            match self.try_ask(command, effect)? {
                Value::Error(error) if moved_to(&error).is_some() => {
                    self.follow(&error, &mut moves)?;
                }
                value => return Ok(value),
            }
        }
    }

    /// Sends a command and returns its reply, which may be an error reply.
    pub fn try_ask(&mut self, command: &Command, effect: Effect) -> Result<Value> {
        let mut outcome = self.ask_once(command, effect);
        for _ in 0..REPETITIONS {
            if outcome.is_ok() || self.endpoint.on_close == OnClose::Fail || !self.is_closed() {
                break;
            }
            // If a retry fails, keep the original error, because it tells whether the command may
            // have taken effect.
            if let Ok(reply) = self.reconnect().and_then(|()| self.ask_once(command, effect)) {
                outcome = Ok(reply);
            }
        }
        outcome
    }

    fn reconnect(&mut self) -> Result<()> {
        let mut link = self.again()?;
        if self.is_pinned {
            link.pin()?;
        }
        *self = link;
        Ok(())
    }

    fn ask_once(&mut self, command: &Command, effect: Effect) -> Result<Value> {
        self.send(&command.packed()).map_err(|broken| self.lost(&broken, Effect::Reads))?;
        self.reply(effect)
    }

    /// Connects to the node named in a redirection error.
    fn follow(&mut self, error: &ErrorReply, moves: &mut Moves) -> Result<()> {
        let Some(place) = moves.next(error) else { return Err(refusal(error, &self.endpoint)) };
        match self.go_to(&place) {
            Err(failure) if failure.is(Exit::Unreachable) && moves.missed() => Ok(()),
            went => went,
        }
    }

    /// Reads the next reply, converting an error reply to a failure.
    pub fn answer(&mut self, effect: Effect) -> Result<Value> {
        match self.reply(effect)? {
            Value::Error(error) => Err(refusal(&error, &self.endpoint)),
            value => Ok(value),
        }
    }

    /// Reads the next reply, returning an error reply as a value.
    pub fn reply(&mut self, effect: Effect) -> Result<Value> {
        let reply = self.connection.reply().map_err(|broken| self.lost(&broken, effect))?;
        self.has_answered = true;
        Ok(reply)
    }

    /// Runs commands as one transaction and returns their replies. If the server refuses to queue
    /// any of them, none is executed.
    pub fn transact(&mut self, commands: &[Command]) -> Result<Vec<Value>> {
        let mut packed = Vec::new();
        for command in commands {
            command.pack_into(&mut packed);
        }
        cmd("EXEC").pack_into(&mut packed);
        let mut moves = Moves::new(self.endpoint.timeout);
        loop {
            // Wait for the reply to `MULTI` instead of pipelining it. If it were rejected, the
            // commands would run outside a transaction.
            self.ask(&cmd("MULTI"), Effect::Reads)?;
            self.send(&packed).map_err(|broken| self.lost(&broken, Effect::Reads))?;
            match self.executed(commands.len())? {
                Ok(replies) => {
                    let refused = replies.iter().find_map(|reply| match reply {
                        Value::Error(error) => Some(refusal(error, &self.endpoint)),
                        _ => None,
                    });
                    return refused.map_or(Ok(replies), Err);
                }
                Err(aborted) if lacks_leader(&aborted.error) && moves.missed() => {}
                Err(aborted) => self.follow(&aborted.error, &mut moves)?,
            }
        }
    }

    /// Checks that the user may run transactions.
    pub fn try_transactions(&mut self) -> Result<()> {
        self.ask(&cmd("MULTI"), Effect::Reads)?;
        self.ask(&cmd("DISCARD"), Effect::Reads).map(drop)
    }

    /// Reads the replies that follow `MULTI` for a transaction of `commands` commands, and returns
    /// one result per command. Individual results may be errors even though the other commands were
    /// executed.
    pub(super) fn executed(
        &mut self,
        commands: usize,
    ) -> Result<std::result::Result<Vec<Value>, Aborted>> {
        let mut aborted = None;
        // First read the `QUEUED` acknowledgement for each command.
        for number in 0..commands {
            match self.reply(Effect::Writes) {
                Ok(Value::Error(error)) => {
                    aborted.get_or_insert(Aborted { error, command: Some(number) });
                }
                Ok(_) => {}
                // After an invalid request, the server closes the connection and executes nothing.
                Err(failure) => return aborted.map_or(Err(failure), |aborted| Ok(Err(aborted))),
            }
        }
        match (aborted, self.reply(Effect::Writes)) {
            (Some(aborted), _) => Ok(Err(aborted)),
            (None, Err(failure)) => Err(failure),
            (None, Ok(Value::Error(error))) => Ok(Err(Aborted { error, command: None })),
            (None, Ok(Value::Array(replies))) if replies.len() == commands => Ok(Ok(replies)),
            (None, Ok(other)) => Err(unexpected("EXEC", &other, &self.name)),
        }
    }

    /// Builds the error for a command whose connection broke before the reply arrived.
    pub fn lost(&self, broken: &ConnectionError, effect: Effect) -> Failure {
        self.endpoint.dialect.lost(self, broken, effect)
    }
}

/// Returns whether the error means that a command was not executed because its shard has no leader.
fn lacks_leader(error: &ErrorReply) -> bool {
    error.reason() == ErrorReason::NoLeader
}
