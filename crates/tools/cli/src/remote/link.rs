//! A server connection that reports errors as CLI failures, with the appropriate messages and exit
//! codes.

use std::time::Duration;

use aryavarth_client::{
    Connection, ConnectionError, Info, LeaderRetryTimer, LoginCredentials, NodeAddress,
    RedirectTracker, Stream, parse_moved_target,
};
use aryavarth_resp::{Command, ErrorKind, ErrorReason, ErrorReply, Value, cmd};

use super::dialect::{CliFlavor, print_error_line};
use super::endpoint::{DisconnectPolicy, Endpoint, Protocol};
use super::replies::{failure_from_reply, unexpected_reply_error};
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Maximum number of times a command is retried on a new connection.
const REPETITIONS: usize = 5;

/// Whether a command may modify data, which determines whether a lost reply leaves its outcome
/// unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandAccess {
    Reads,
    Writes,
}

/// A transaction that the server did not run.
#[derive(Debug)]
pub(super) struct AbortedTransaction {
    pub error: ErrorReply,
    /// Zero-based index of the rejected command, or `None` if the transaction was rejected as a
    /// whole.
    pub command: Option<usize>,
}

/// An open connection to a server. Replies arrive in the order in which the commands were sent.
pub struct ServerConnection {
    connection: Connection,
    name: String,
    endpoint: Endpoint,
    /// Whether the server has sent a valid reply.
    has_answered: bool,
    /// Whether `READONLY` has pinned the connection to its current node.
    is_pinned: bool,
}

impl ServerConnection {
    /// Connects and logs in.
    pub fn open(endpoint: &Endpoint) -> Result<ServerConnection> {
        let address = &endpoint.address;
        let stream =
            Stream::connect(&address.host, address.port, endpoint.tls.as_ref(), endpoint.timeout)
                .map_err(|error| endpoint.dialect.connect_error(endpoint, &error))?;
        let mut link = ServerConnection {
            connection: Connection::new(stream),
            name: address.to_string(),
            endpoint: endpoint.clone(),
            has_answered: false,
            is_pinned: false,
        };
        match endpoint.dialect {
            CliFlavor::Aryavarth => link.greet()?,
            CliFlavor::RedisCli => link.greet_as_redis_cli()?,
        }
        Ok(link)
    }

    /// Replaces this connection with one to another node of the cluster.
    pub fn switch_to_node(&mut self, address: &NodeAddress) -> Result<()> {
        if self.resolve_address(address) != self.node_address() {
            *self = self.connect_to_node(address)?;
        }
        Ok(())
    }

    /// Opens a connection to another node of the cluster, or a second one to this node.
    pub fn connect_to_node(&self, address: &NodeAddress) -> Result<ServerConnection> {
        ServerConnection::open(&self.endpoint.for_node(address))
    }

    /// Opens a second connection to the same server.
    pub fn open_second_connection(&self) -> Result<ServerConnection> {
        ServerConnection::open(&self.endpoint)
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(super) fn node_address(&self) -> NodeAddress {
        let address = &self.endpoint.address;
        NodeAddress { host: address.host.clone(), port: address.port }
    }

    /// Resolves a node address reported by this server, where an empty host means the server's own.
    pub fn resolve_address(&self, address: &NodeAddress) -> NodeAddress {
        let host =
            if address.host.is_empty() { self.node_address().host } else { address.host.clone() };
        NodeAddress { host, port: address.port }
    }

    /// Selects a database. The selection persists when the connection moves to another node.
    pub fn select(&mut self, database: u64) -> Result<()> {
        if self.endpoint.address.database.unwrap_or(0) != database {
            self.query(&cmd("SELECT").number_arg(database), CommandAccess::Reads)?;
        }
        self.endpoint.address.database = Some(database);
        Ok(())
    }

    /// Pins the connection to its node, so that a replicated server does not forward it to the
    /// leader.
    pub fn pin_to_node(&mut self) -> Result<()> {
        self.query(&cmd("READONLY"), CommandAccess::Reads)?;
        self.is_pinned = true;
        Ok(())
    }

    /// Identifies this client as cluster-aware. A node that would otherwise forward keyspace-wide
    /// commands then answers them for its own shards only. An error reply is ignored, because other
    /// servers answer only for their own shards anyway.
    pub fn declare_cluster_support(&mut self) -> Result<()> {
        // Unlike `CLIENT SETNAME`, `HELLO` needs no permission.
        let version = if self.endpoint.protocol == Protocol::Resp2 { 2 } else { 3 };
        let hello = cmd("HELLO").number_arg(version).arg("SETNAME").arg("cluster-client");
        self.try_query(&hello, CommandAccess::Reads).map(drop)
    }

    /// Returns the server's name for use in messages.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the underlying connection, for transferring raw data such as an RDB file.
    pub fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    pub(super) fn has_received_reply(&self) -> bool {
        self.has_answered
    }

    /// Returns the `AUTH` and `SELECT` commands needed after connecting, each with a label for
    /// error messages.
    fn login_steps(&self) -> Vec<(Command, String)> {
        let login = self.endpoint.login.as_ref().map(LoginCredentials::auth_command);
        let database = self.endpoint.address.database.filter(|database| *database != 0);
        let select =
            database.map(|number| (cmd("SELECT").number_arg(number), format!("SELECT {number}")));
        login.map(|login| (login, "AUTH".to_owned())).into_iter().chain(select).collect()
    }

    /// Performs the handshake as `redis-cli` does: the first error reply is printed, but the
    /// connection stays open.
    fn greet_as_redis_cli(&mut self) -> Result<()> {
        self.set_timeout(None);
        for (step, name) in self.login_steps() {
            if let Value::Error(error) = self.ask_once(&step, CommandAccess::Reads)? {
                print_error_line(&format!("{name} failed: {error}"));
                return Ok(());
            }
        }
        if self.endpoint.protocol != Protocol::Resp2
            && let Value::Error(error) =
                self.ask_once(&cmd("HELLO").number_arg(3), CommandAccess::Reads)?
            && self.endpoint.protocol == Protocol::Resp3
        {
            print_error_line(&format!("HELLO 3 failed: {error}"));
        }
        Ok(())
    }

    fn greet(&mut self) -> Result<()> {
        let mut greeting = Vec::new();
        let steps = self.login_steps();
        for (step, _) in &steps {
            step.encode_into(&mut greeting);
        }
        // Identify this client in `CLIENT LIST`. Errors from servers that lack `CLIENT SETINFO` are
        // ignored.
        let introductions = [("LIB-NAME", "aryavarth"), ("LIB-VER", env!("CARGO_PKG_VERSION"))];
        for (what, value) in introductions {
            cmd("CLIENT").arg("SETINFO").arg(what).arg(value).encode_into(&mut greeting);
        }
        self.send(&greeting)
            .map_err(|broken| self.connection_lost_error(&broken, CommandAccess::Reads))?;
        for _ in &steps {
            self.read_successful_reply(CommandAccess::Reads)?;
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
                        Some(error) => failure_from_reply(error, &self.endpoint),
                        None => self.connection_lost_error(&broken, CommandAccess::Reads),
                    });
                }
            }
        }
        if self.endpoint.protocol != Protocol::Resp2 {
            self.query(&cmd("HELLO").number_arg(3), CommandAccess::Reads)?;
        }
        Ok(())
    }

    /// Fetches and parses a section of `INFO`. Pass `default` for the default sections.
    pub fn info(&mut self, section: &str) -> Result<Info> {
        let reply = self.query(&cmd("INFO").arg(section), CommandAccess::Reads)?;
        Info::from_reply(&reply).ok_or_else(|| unexpected_reply_error("INFO", &reply, &self.name))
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
    pub fn query(&mut self, command: &Command, access: CommandAccess) -> Result<Value> {
        match self.query_with_leader_retry(command, access)? {
            Value::Error(error) => Err(failure_from_reply(&error, &self.endpoint)),
            value => Ok(value),
        }
    }

    /// Sends a command like [`query`](ServerConnection::query), but returns an error reply as a
    /// value.
    pub fn query_with_leader_retry(
        &mut self,
        command: &Command,
        effect: CommandAccess,
    ) -> Result<Value> {
        let mut wait = LeaderRetryTimer::new(self.endpoint.timeout);
        loop {
            match self.query_leader(command, effect)? {
                Value::Error(error) if lacks_leader(&error) && wait.wait_for_retry() => {
                    self.reconnect_if_closed_by(&error)?;
                }
                value => return Ok(value),
            }
        }
    }

    /// Sends a command and returns its reply, which may be an error reply. Follows redirections to
    /// other nodes.
    pub fn query_leader(&mut self, command: &Command, access: CommandAccess) -> Result<Value> {
        let mut moves = RedirectTracker::new(self.endpoint.timeout);
        loop {
            match self.try_query(command, access)? {
                Value::Error(error) if parse_moved_target(&error).is_some() => {
                    self.follow(&error, &mut moves)?;
                }
                value => return Ok(value),
            }
        }
    }

    /// Sends a command and returns its reply, which may be an error reply.
    pub fn try_query(&mut self, command: &Command, access: CommandAccess) -> Result<Value> {
        let mut outcome = self.ask_once(command, access);
        for _ in 0..REPETITIONS {
            if outcome.is_ok()
                || self.endpoint.on_close == DisconnectPolicy::Fail
                || !self.is_closed()
            {
                break;
            }
            // If a retry fails, keep the original error, because it tells whether the command may
            // have taken effect.
            if let Ok(reply) = self.reconnect().and_then(|()| self.ask_once(command, access)) {
                outcome = Ok(reply);
            }
        }
        outcome
    }

    /// Reconnects after `MASTERDOWN`, with which a node of a replicated server closes the
    /// connection.
    fn reconnect_if_closed_by(&mut self, error: &ErrorReply) -> Result<()> {
        if error.kind() == ErrorKind::MasterDown { self.reconnect() } else { Ok(()) }
    }

    fn reconnect(&mut self) -> Result<()> {
        let mut link = self.open_second_connection()?;
        if self.is_pinned {
            link.pin_to_node()?;
        }
        *self = link;
        Ok(())
    }

    fn ask_once(&mut self, command: &Command, effect: CommandAccess) -> Result<Value> {
        self.send(&command.to_resp_bytes())
            .map_err(|broken| self.connection_lost_error(&broken, CommandAccess::Reads))?;
        self.read_reply(effect)
    }

    /// Connects to the node named in a redirection error.
    fn follow(&mut self, error: &ErrorReply, moves: &mut RedirectTracker) -> Result<()> {
        let Some(place) = moves.follow_redirect(error) else {
            return Err(failure_from_reply(error, &self.endpoint));
        };
        match self.switch_to_node(&place) {
            Err(failure)
                if failure.has_exit_code(Exit::Unreachable) && moves.retry_after_unreachable() =>
            {
                Ok(())
            }
            went => went,
        }
    }

    /// Reads the next reply, converting an error reply to a failure.
    pub fn read_successful_reply(&mut self, access: CommandAccess) -> Result<Value> {
        match self.read_reply(access)? {
            Value::Error(error) => Err(failure_from_reply(&error, &self.endpoint)),
            value => Ok(value),
        }
    }

    /// Reads the next reply, returning an error reply as a value.
    pub fn read_reply(&mut self, access: CommandAccess) -> Result<Value> {
        let reply = self
            .connection
            .read_reply()
            .map_err(|broken| self.connection_lost_error(&broken, access))?;
        self.has_answered = true;
        Ok(reply)
    }

    /// Runs commands as one transaction and returns their replies. If the server refuses to queue
    /// any of them, none is executed.
    pub fn run_transaction(&mut self, commands: &[Command]) -> Result<Vec<Value>> {
        let mut packed = Vec::new();
        for command in commands {
            command.encode_into(&mut packed);
        }
        cmd("EXEC").encode_into(&mut packed);
        let mut moves = RedirectTracker::new(self.endpoint.timeout);
        loop {
            // Wait for the reply to `MULTI` instead of pipelining it. If it were rejected, the
            // commands would run outside a transaction.
            self.query(&cmd("MULTI"), CommandAccess::Reads)?;
            self.send(&packed)
                .map_err(|broken| self.connection_lost_error(&broken, CommandAccess::Reads))?;
            match self.read_exec_replies(commands.len())? {
                Ok(replies) => {
                    let refused = replies.iter().find_map(|reply| match reply {
                        Value::Error(error) => Some(failure_from_reply(error, &self.endpoint)),
                        _ => None,
                    });
                    return refused.map_or(Ok(replies), Err);
                }
                Err(aborted) if lacks_leader(&aborted.error) && moves.retry_after_unreachable() => {
                    self.reconnect_if_closed_by(&aborted.error)?;
                }
                Err(aborted) => self.follow(&aborted.error, &mut moves)?,
            }
        }
    }

    /// Checks that the user may run transactions.
    pub fn check_transaction_permission(&mut self) -> Result<()> {
        self.query(&cmd("MULTI"), CommandAccess::Reads)?;
        self.query(&cmd("DISCARD"), CommandAccess::Reads).map(drop)
    }

    /// Reads the replies that follow `MULTI` for a transaction with the given number of commands,
    /// and returns one result per command. Individual results may be errors even though the other
    /// commands were executed.
    pub(super) fn read_exec_replies(
        &mut self,
        commands: usize,
    ) -> Result<std::result::Result<Vec<Value>, AbortedTransaction>> {
        let mut aborted = None;
        // First read the `QUEUED` acknowledgement for each command.
        for number in 0..commands {
            match self.read_reply(CommandAccess::Writes) {
                Ok(Value::Error(error)) => {
                    aborted.get_or_insert(AbortedTransaction { error, command: Some(number) });
                }
                Ok(_) => {}
                // The server closes the connection after an invalid request, without executing
                // anything. If it has already sent an error reply, report that error instead of the
                // broken connection.
                Err(failure) => return aborted.map_or(Err(failure), |aborted| Ok(Err(aborted))),
            }
        }
        match (aborted, self.read_reply(CommandAccess::Writes)) {
            (Some(aborted), _) => Ok(Err(aborted)),
            (None, Err(failure)) => Err(failure),
            (None, Ok(Value::Error(error))) => Ok(Err(AbortedTransaction { error, command: None })),
            (None, Ok(Value::Array(replies))) if replies.len() == commands => Ok(Ok(replies)),
            (None, Ok(other)) => Err(unexpected_reply_error("EXEC", &other, &self.name)),
        }
    }

    /// Builds the error for a command whose connection broke before the reply arrived.
    pub fn connection_lost_error(
        &self,
        broken: &ConnectionError,
        effect: CommandAccess,
    ) -> Failure {
        self.endpoint.dialect.connection_lost_error(self, broken, effect)
    }
}

/// Returns whether the error means that a command was not executed because its shard has no leader.
fn lacks_leader(error: &ErrorReply) -> bool {
    error.reason() == ErrorReason::NoLeader
}
