//! The state of a connection between commands. Each module has the operations on one part of it.
//!
//! # Invariant
//! - An operation that changes what `CLIENT LIST` shows also updates the session's [`Client`].

pub mod detached;
pub mod dump;
pub mod handover;
pub mod key_wait;
mod leader;
pub mod loan;
mod login;
mod receiving;
mod replica;
mod request;
mod savepoint;
pub mod staging;
mod transaction;
pub mod waiting;
pub mod watched_keys;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_acl::{DelayedError, Login};
use aryavarth_keyspace::fieldsets::{Fieldset, Fieldsets};
use aryavarth_keyspace::{Caller, ReadFrom, Sender};
use aryavarth_resp::Protocol;
use aryavarth_topology::Database;
use aryavarth_write_path::WatchFlag;

use self::key_wait::KeyWait;
use self::leader::Tie;
pub use self::replica::Announced;
pub use self::request::{BegunRequest, ReplyMode, ScriptCall};
pub use self::transaction::Transaction;
use self::waiting::Waiting;
use self::watched_keys::WatchedKeys;
use crate::clients::{Client, Receiver};
use crate::net::Transfer;
use crate::net::tunnel::Tunnel;
use crate::stats::Awaited;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoginState {
    /// The client has logged in, or need not.
    Done,
    Needed,
}

pub struct Session {
    client: Arc<Client>,
    /// The user that runs the commands.
    login: Login,
    login_state: LoginState,
    login_error: DelayedError,
    /// When the client connected, or was reset.
    since: Duration,
    sender: Sender,
    protocol: Protocol,
    /// The selected database.
    database: Database,
    replies: ReplyMode,
    reads: ReadFrom,
    /// Set between `MULTI` and `EXEC`.
    transaction: Option<Transaction>,
    watched: WatchedKeys,
    /// Raised when a watched key is written to.
    watch_flag: WatchFlag,
    /// What the client is sent without a request; `None` for nothing.
    receiver: Option<Box<Receiver>>,
    /// Set while a transaction on another thread has the state of the session.
    loan: Option<loan::Loan>,
    /// Set while a transaction runs that may change the session.
    savepoint: Option<Box<savepoint::Savepoint>>,
    /// What `HIMPORT PREPARE` has prepared.
    fieldsets: Fieldsets,
    /// What the client reads with `DUMPDATA`.
    dump: Option<dump::SharedDump>,
    /// The replacement that the client has begun by `REPLACEDATA`.
    staging: Option<Arc<staging::Staging>>,
    /// Whether its last requests have found a large collection, so that the next ones may, too.
    uses_elements: bool,
    /// When the next request was read, if it is being retried.
    read_at: Option<Duration>,
    /// The request that is being forwarded.
    forwarded: Option<Awaited>,
    /// What its next command has waited for, in a cluster.
    waiting: Waiting,
    /// Set while its last command waits until a key is written.
    key_wait: Option<KeyWait>,
    /// What the client has announced by `REPLCONF`.
    announced: Announced,
    /// The host under which Sentinels reach the replica, if it has announced one.
    announced_host: Option<Box<str>>,
    /// The snapshot or the stream of changes that the client receives: its last reply.
    transfer: Option<Transfer>,
    tie: Tie,
    /// On a follower: the tunnel to the leader, which serves the client from now on.
    tunnel: Option<Tunnel>,
    /// On the leader: whether the client is connected to a follower.
    is_tunnelled: bool,
    /// Whether the client is the console, which does not follow `MOVED`.
    is_console: bool,
    /// Whether to close the connection after its last reply.
    closing: bool,
    /// Whether a reply exceeded the output limit and was cut off. The connection is closed at once.
    overflows: bool,
}

impl Session {
    pub fn new(client: Arc<Client>, login: Login) -> Session {
        let login_state =
            if login.needs_no_authentication() { LoginState::Done } else { LoginState::Needed };
        client.set_names(|names| names.user = user_name(&login));
        Session {
            since: client.since,
            client,
            login,
            login_state,
            login_error: DelayedError::default(),
            sender: Sender::Client,
            protocol: Protocol::Two,
            database: Database::FIRST,
            replies: ReplyMode::On,
            reads: ReadFrom::default(),
            transaction: None,
            watched: WatchedKeys::default(),
            watch_flag: WatchFlag::default(),
            receiver: None,
            loan: None,
            savepoint: None,
            fieldsets: Fieldsets::default(),
            dump: None,
            staging: None,
            uses_elements: false,
            read_at: None,
            forwarded: None,
            waiting: Waiting::default(),
            key_wait: None,
            announced: Announced::default(),
            announced_host: None,
            transfer: None,
            tie: Tie::None,
            tunnel: None,
            is_tunnelled: false,
            is_console: false,
            closing: false,
            overflows: false,
        }
    }

    #[inline]
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    #[inline]
    pub fn sender(&self) -> Sender {
        self.sender
    }

    #[inline]
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    #[inline]
    pub fn database(&self) -> Database {
        self.database
    }

    /// The replicas that may answer its reads.
    #[inline]
    pub fn reads(&self) -> ReadFrom {
        self.reads
    }

    #[inline]
    pub fn is_console(&self) -> bool {
        self.is_console
    }

    /// A fieldset that `HIMPORT PREPARE` has prepared.
    pub fn fieldset(&self, name: &[u8]) -> Option<&Fieldset> {
        self.fieldsets.get(name)
    }

    /// The part that commands of the data types get.
    #[inline]
    pub fn caller(&mut self) -> Caller<'_> {
        let tracking = self.tracking();
        Caller {
            login: &self.login,
            sender: self.sender,
            reads: &self.reads,
            flags: &self.client.flags,
            author: tracking.is_some_and(|mode| mode.skips_own).then_some(&self.client.id),
            fieldsets: &mut self.fieldsets,
        }
    }

    /// Serves the server itself.
    pub fn serve_server(&mut self) {
        self.sender = Sender::Server;
        self.login_state = LoginState::Done;
    }

    /// Serves a request of the console, whose user has logged in earlier, or is about to.
    pub fn serve_console(&mut self, login: Option<(Login, Database)>) {
        // The page must show a change that it has just made.
        (self.is_console, self.reads) = (true, ReadFrom::Leader);
        self.client.flags.note_cluster_support();
        self.client.set_names(|names| names.name = "console".to_owned());
        if let Some((login, database)) = login {
            self.log_in(login);
            self.select(database);
        }
    }

    /// Serves another node: `login` is the user of the client whose requests it forwards, or `None` for its own
    /// requests.
    pub fn serve_node(&mut self, login: Option<Login>, protocol: Protocol, database: Database) {
        self.sender = if login.is_some() { Sender::ForwardingNode } else { Sender::Node };
        self.client.flags.note_forwarded();
        if let Some(login) = login {
            self.log_in(login);
        }
        self.login_state = LoginState::Done;
        self.speak(protocol);
        self.select(database);
    }

    /// Uses another database from the next command on.
    pub fn select(&mut self, database: Database) {
        self.database = database;
        self.client.database.store(database.0, Ordering::Relaxed);
    }

    pub fn speak(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client.protocol.store(protocol.number() as u64, Ordering::Relaxed);
    }

    /// Bytes of memory that the session keeps for the client between commands.
    #[inline]
    pub fn memory(&self) -> usize {
        let queued = self.transaction.as_ref().map_or(0, Transaction::memory);
        let received = self.receiver.as_ref().map_or(0, |receiver| receiver.memory());
        let names = self.client.names_memory.load(Ordering::Relaxed);
        let awaited = self.key_wait.as_ref().map_or(0, |key_wait| key_wait.memory);
        let tunnelled = self.tunnel.as_ref().map_or(0, Tunnel::memory);
        let kept = self.watched.memory() + self.fieldsets.memory();
        let lent = self.loan.as_ref().map_or(0, |loan| loan.memory);
        queued + kept + lent + received + names + awaited + tunnelled
    }

    /// Chooses the replicas that may answer its reads.
    pub fn read_from(&mut self, replicas: ReadFrom) {
        self.reads = replicas;
    }

    /// Evaluates no more requests, and closes the connection after its last reply. This is final.
    #[inline]
    pub fn close(&mut self) {
        self.closing = true;
    }

    #[inline]
    pub fn is_closing(&self) -> bool {
        self.closing
    }

    /// `RESET`, after the caller has ended the transaction, the watch and the subscriptions.
    pub fn reset(&mut self, default_login: Login) {
        self.log_out(default_login);
        self.speak(Protocol::Two);
        self.select(Database::FIRST);
        if self.replies != ReplyMode::Skip {
            self.replies = ReplyMode::On;
        }
        self.reads = ReadFrom::Leader;
        self.fieldsets.clear();
        self.dump = None;
        self.staging = None;
        self.client.reset();
    }
}

fn user_name(login: &Login) -> String {
    String::from_utf8_lossy(login.last_seen().name()).into_owned()
}
