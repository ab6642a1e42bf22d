//! The state that a connection keeps between commands. Each submodule implements the operations on
//! one part of that state.
//!
//! # Invariant
//! - An operation that changes anything shown by `CLIENT LIST` also updates the session's
//!   [`Client`].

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

use aryavarth_acl::{Login, LoginErrorDelay};
use aryavarth_keyspace::fieldsets::{Fieldset, Fieldsets};
use aryavarth_keyspace::{CallerState, ReadPreference, RequestOrigin};
use aryavarth_resp::Protocol;
use aryavarth_topology::Database;
use aryavarth_write_path::WatchFlag;

use self::key_wait::BlockedOnKeys;
use self::leader::LeaderBinding;
pub use self::replica::ReplconfOptions;
pub use self::request::{ReplyMode, SavedReplyMode, SavedRequestOrigin};
pub use self::transaction::Transaction;
use self::waiting::CommandWaitState;
use self::watched_keys::WatchedKeys;
use crate::clients::{Client, PushState};
use crate::net::ChunkReceiver;
use crate::net::tunnel::Tunnel;
use crate::stats::TimedRequest;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoginState {
    /// The client has authenticated, or does not need to.
    Done,
    Needed,
}

pub struct Session {
    client: Arc<Client>,
    /// The ACL user that the session is logged in as.
    login: Login,
    login_state: LoginState,
    login_error: LoginErrorDelay,
    /// The monotonic time at which the client connected or was logged out by `RESET`.
    since: Duration,
    sender: RequestOrigin,
    protocol: Protocol,
    /// The selected database.
    database: Database,
    replies: ReplyMode,
    reads: ReadPreference,
    /// The open transaction, between `MULTI` and `EXEC`.
    transaction: Option<Transaction>,
    watched: WatchedKeys,
    /// Set when a watched key is modified.
    watch_flag: WatchFlag,
    /// The session's subscription, tracking and monitoring state, or `None` if it receives no push
    /// messages.
    receiver: Option<Box<PushState>>,
    /// Set while the session's state is lent to a transaction running on another thread.
    loan: Option<loan::SharedSessionHandle>,
    /// The state to restore on rollback, set while running a transaction that may modify the
    /// session.
    savepoint: Option<Box<savepoint::Savepoint>>,
    /// The fieldsets defined with `HIMPORT PREPARE`.
    fieldsets: Fieldsets,
    /// The dump that the client is reading with `DUMPDATA`.
    dump: Option<dump::SharedDump>,
    /// The dataset replacement that the client has started with `REPLACEDATA`.
    staging: Option<Arc<staging::StagedDataset>>,
    /// Whether recent requests accessed a large collection, which hints that the next ones will
    /// too.
    uses_elements: bool,
    /// If a request is being retried, the time at which it was originally read.
    read_at: Option<Duration>,
    /// Latency information for the request that is being forwarded to another node.
    forwarded: Option<TimedRequest>,
    /// Records what the pending command has already waited for, such as a leader or a disk read.
    waiting: CommandWaitState,
    /// Set while the client is blocked waiting for a key to be written.
    key_wait: Option<BlockedOnKeys>,
    /// The options that a replica has announced with `REPLCONF`.
    announced: ReplconfOptions,
    /// The host at which Sentinels can reach the replica, if it has announced one.
    announced_host: Option<Box<str>>,
    /// The snapshot or replication stream being sent to the client. Once the transfer has started,
    /// no further replies are sent on the connection.
    transfer: Option<ChunkReceiver>,
    tie: LeaderBinding,
    /// On a follower, the tunnel through which the leader now serves this client.
    tunnel: Option<Tunnel>,
    /// Whether this client's connection is tunneled through a follower. This is set only on the
    /// leader.
    is_tunnelled: bool,
    /// Whether the client is the web console, which cannot follow `MOVED` redirects.
    is_console: bool,
    /// Whether to close the connection after its last reply.
    closing: bool,
    /// Whether a reply was dropped for exceeding the output limit, which closes the connection.
    overflows: bool,
}

impl Session {
    pub fn new(client: Arc<Client>, login: Login) -> Session {
        let login_state =
            if login.is_auth_optional() { LoginState::Done } else { LoginState::Needed };
        client.update_names(|names| names.user = user_name(&login));
        Session {
            since: client.since,
            client,
            login,
            login_state,
            login_error: LoginErrorDelay::default(),
            sender: RequestOrigin::Client,
            protocol: Protocol::Two,
            database: Database::FIRST,
            replies: ReplyMode::On,
            reads: ReadPreference::default(),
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
            waiting: CommandWaitState::default(),
            key_wait: None,
            announced: ReplconfOptions::default(),
            announced_host: None,
            transfer: None,
            tie: LeaderBinding::None,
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
    pub fn request_origin(&self) -> RequestOrigin {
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

    /// Returns which replicas may serve this session's reads.
    #[inline]
    pub fn read_preference(&self) -> ReadPreference {
        self.reads
    }

    #[inline]
    pub fn is_console(&self) -> bool {
        self.is_console
    }

    /// Returns the fieldset that `HIMPORT PREPARE` defined under `name`.
    pub fn fieldset(&self, name: &[u8]) -> Option<&Fieldset> {
        self.fieldsets.get(name)
    }

    /// Returns the part of the session that data type commands are allowed to access.
    #[inline]
    pub fn caller_context(&mut self) -> CallerState<'_> {
        let tracking = self.tracking_mode();
        CallerState {
            login: &self.login,
            sender: self.sender,
            reads: &self.reads,
            flags: &self.client.flags,
            author: tracking.is_some_and(|mode| mode.skips_own).then_some(&self.client.id),
            fieldsets: &mut self.fieldsets,
        }
    }

    /// Configures this as an internal session of the server, which needs no authentication.
    pub fn configure_as_internal(&mut self) {
        self.sender = RequestOrigin::Server;
        self.login_state = LoginState::Done;
    }

    /// Configures the session for a console request. `login` is `None` if the user has not logged
    /// in yet.
    pub fn configure_for_console(&mut self, login: Option<(Login, Database)>) {
        // Read from the leader so that the console always sees its own writes.
        (self.is_console, self.reads) = (true, ReadPreference::Leader);
        self.client.flags.mark_cluster_aware();
        self.client.update_names(|names| names.name = "console".to_owned());
        if let Some((login, database)) = login {
            self.log_in(login);
            self.select_database(database);
        }
    }

    /// Configures the session for requests from another node. `login` is the user of the client
    /// whose requests are forwarded, or `None` for the node's own requests.
    pub fn configure_for_peer(
        &mut self,
        login: Option<Login>,
        protocol: Protocol,
        database: Database,
    ) {
        self.sender =
            if login.is_some() { RequestOrigin::ForwardingNode } else { RequestOrigin::Node };
        self.client.flags.mark_forwarded();
        if let Some(login) = login {
            self.log_in(login);
        }
        self.login_state = LoginState::Done;
        self.set_protocol(protocol);
        self.select_database(database);
    }

    /// Selects the database for subsequent commands.
    pub fn select_database(&mut self, database: Database) {
        self.database = database;
        self.client.database.store(database.0, Ordering::Relaxed);
    }

    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client.protocol.store(protocol.version_number() as u64, Ordering::Relaxed);
    }

    /// Returns the memory, in bytes, that the session holds between commands.
    #[inline]
    pub fn memory_usage(&self) -> usize {
        let queued = self.transaction.as_ref().map_or(0, Transaction::memory_usage);
        let received = self.receiver.as_ref().map_or(0, |receiver| receiver.memory_usage());
        let names = self.client.names_memory.load(Ordering::Relaxed);
        let awaited = self.key_wait.as_ref().map_or(0, |key_wait| key_wait.memory);
        let tunnelled = self.tunnel.as_ref().map_or(0, Tunnel::memory_usage);
        let kept = self.watched.memory_usage() + self.fieldsets.memory_usage();
        let lent = self.loan.as_ref().map_or(0, |loan| loan.memory);
        queued + kept + lent + received + names + awaited + tunnelled
    }

    /// Sets which replicas may serve this session's reads.
    pub fn set_read_preference(&mut self, preference: ReadPreference) {
        self.reads = preference;
    }

    /// Stops processing requests, and closes the connection after its last reply is sent. This
    /// cannot be undone.
    #[inline]
    pub fn close(&mut self) {
        self.closing = true;
    }

    #[inline]
    pub fn is_closing(&self) -> bool {
        self.closing
    }

    /// Restores the session's defaults for `RESET`. The caller must first discard the transaction,
    /// watched keys and subscriptions.
    pub fn reset(&mut self, default_login: Login) {
        self.log_out(default_login);
        self.set_protocol(Protocol::Two);
        self.select_database(Database::FIRST);
        if self.replies != ReplyMode::Skip {
            self.replies = ReplyMode::On;
        }
        self.reads = ReadPreference::Leader;
        self.fieldsets.clear();
        self.dump = None;
        self.staging = None;
        self.client.reset();
    }
}

fn user_name(login: &Login) -> String {
    String::from_utf8_lossy(login.cached_user().name()).into_owned()
}
