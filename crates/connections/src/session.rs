//! The state of a connection between commands.

pub mod dump;
pub mod handover;
pub mod key_wait;
pub mod loan;
pub mod staging;
mod transaction;
pub mod waiting;
pub mod watched_keys;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_acl::spec::{Spec, Special};
use aryavarth_acl::{AclStore, DelayedError, Login};
use aryavarth_data::error::{CommandResult, LONG_REPLY};
use aryavarth_data::fieldsets::Fieldsets;
use aryavarth_data::{Caller, ReadFrom, Sender};
use aryavarth_resp::{Args, Protocol};
use aryavarth_topology::Database;
use aryavarth_write_path::{QueueId, WatchFlag};

use self::key_wait::KeyWait;
pub use self::transaction::Transaction;
use self::waiting::Waiting;
use self::watched_keys::{RemoteWatch, WatchedKeys};
use crate::clients::{Client, Receiver};
use crate::net::Transfer;
use crate::net::tunnel::Tunnel;
use crate::stats::Awaited;

/// `CLIENT REPLY`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// Skip the reply to the next command.
    SkipNext,
    /// Skip the reply to this command.
    Skip,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginState {
    /// The client has logged in, or need not.
    Done,
    Needed,
}

/// What binds a client of a replicated server to a leadership of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tie {
    #[default]
    None,
    /// The client has only sent commands that every node answers. It may have seen that this node leads.
    Greeted(Term),
    /// The client has used the leader.
    Served(Term),
    /// The client operates the cluster, and stays connected when the leader changes.
    Operator,
}

impl Tie {
    /// The term at whose end the connection is closed.
    #[inline]
    pub fn term(self) -> Option<Term> {
        match self {
            Tie::Greeted(term) | Tie::Served(term) => Some(term),
            Tie::None | Tie::Operator => None,
        }
    }
}

/// What a client has announced by `REPLCONF`, before it asks for a snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub struct Announced {
    /// It wants a snapshot, and no writes after it.
    pub only_snapshot: bool,
    /// It wants only the libraries of functions.
    pub only_functions: bool,
    /// It recognizes the end of a snapshot of unknown length.
    pub finds_end: bool,
    /// It is a server of ours, which keeps values of module types, or stops at an unknown one.
    pub has_module_types: bool,
    /// The format in which it reads deadlines of hash fields, if it is known to keep them.
    pub format: Option<aryavarth_values::rdb::Format>,
    /// The port on which the replica listens.
    pub port: u16,
}

pub struct Session {
    pub client: Arc<Client>,
    /// The user that runs the commands.
    pub login: Login,
    pub login_state: LoginState,
    pub login_error: DelayedError,
    /// When the client connected, or was reset.
    pub since: Duration,
    pub sender: Sender,
    pub protocol: Protocol,
    /// The selected database.
    pub database: Database,
    pub replies: ReplyMode,
    pub reads: ReadFrom,
    /// Set between `MULTI` and `EXEC`.
    pub transaction: Option<Transaction>,
    pub watched: WatchedKeys,
    /// Raised when a watched key is written to.
    pub watch_flag: WatchFlag,
    /// What the client is sent without a request; `None` for nothing.
    pub receiver: Option<Box<Receiver>>,
    /// Set while a transaction on another thread has the state of the session.
    pub loan: Option<loan::Loan>,
    /// What `HIMPORT PREPARE` has prepared.
    pub fieldsets: Fieldsets,
    /// What the client reads with `DUMPDATA`.
    pub dump: Option<dump::SharedDump>,
    /// The replacement that the client has begun by `REPLACEDATA`.
    pub staging: Option<Arc<staging::Staging>>,
    /// Whether its last requests have found a large collection, so that the next ones may, too.
    pub uses_elements: bool,
    /// When the next request was read, if it is being retried.
    pub read_at: Option<Duration>,
    /// The request that is being forwarded.
    pub forwarded: Option<Awaited>,
    /// What its next command has waited for, in a cluster.
    pub waiting: Waiting,
    /// Set while its last command waits until a key is written.
    pub key_wait: Option<KeyWait>,
    /// What the client has announced by `REPLCONF`.
    pub announced: Announced,
    /// The host under which Sentinels reach the replica, if it has announced one.
    pub announced_host: Option<Box<str>>,
    /// The snapshot or the stream of changes that the client receives: its last reply.
    pub transfer: Option<Transfer>,
    pub tie: Tie,
    /// On a follower: the tunnel to the leader, which serves the client from now on.
    pub tunnel: Option<Tunnel>,
    /// On the leader: whether the client is connected to a follower.
    pub is_tunnelled: bool,
    /// Whether the client is the console, which does not follow `MOVED`.
    pub is_console: bool,
    /// Whether to close the connection after its last reply.
    pub closing: bool,
    /// Whether a reply exceeded the output limit and was cut off. The connection is closed at once.
    pub overflows: bool,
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

    /// The part that commands of the data types get.
    #[inline]
    pub fn caller(&mut self) -> Caller<'_> {
        let tracking = self.receiver.as_ref().and_then(|receiver| receiver.tracking);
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
        let queued = self.transaction.as_ref().map_or(0, |transaction| transaction.memory);
        let received = self.receiver.as_ref().map_or(0, |receiver| receiver.memory());
        let names = self.client.names_memory.load(Ordering::Relaxed);
        let awaited = self.key_wait.as_ref().map_or(0, |key_wait| key_wait.memory);
        let tunnelled = self.tunnel.as_ref().map_or(0, Tunnel::memory);
        let kept = self.watched.memory() + self.fieldsets.memory();
        let lent = self.loan.as_ref().map_or(0, |loan| loan.memory);
        queued + kept + lent + received + names + awaited + tunnelled
    }

    /// Called after a command whose reply was too long, and was removed. The effects of the command
    /// stay, so its client is disconnected, as after any reply that it cannot get.
    ///
    /// # Errors
    /// If another node waits for the reply.
    pub fn end_with_long_reply(&mut self) -> CommandResult {
        if self.sender != Sender::Client {
            return Err(LONG_REPLY);
        }
        // With `CLIENT REPLY OFF`, the reply is never sent.
        if self.replies == ReplyMode::On {
            (self.overflows, self.closing) = (true, true);
        }
        Ok(())
    }

    /// Begins or ends a transaction.
    pub fn set_transaction(&mut self, transaction: Option<Transaction>) {
        let queued = transaction.as_ref().map_or(-1, |it| it.commands().len() as i64);
        self.client.queued.store(queued, Ordering::Relaxed);
        self.transaction = transaction;
    }

    /// The commands that `MULTI` has queued.
    pub fn queued(&self) -> impl Iterator<Item = (&'static Spec, Args<'_>)> {
        self.transaction.iter().flat_map(Transaction::commands)
    }

    /// The keys of the commands that `MULTI` has queued.
    pub fn queued_keys(&self) -> Vec<&[u8]> {
        self.transaction.as_ref().map_or_else(Vec::new, Transaction::keys)
    }

    /// Whether a command may change data. `EXEC` may if one of its commands may.
    #[inline]
    pub fn may_write(&self, spec: &Spec) -> bool {
        spec.may_write()
            || spec.special == Special::Exec && self.queued().any(|(it, _)| it.may_write())
    }

    /// Whether the user no longer needs to log in.
    pub fn needs_no_login(&mut self, acl: &AclStore) -> bool {
        self.login.user(acl).is_some_and(|user| user.is_enabled() && user.needs_no_password())
    }

    /// Takes the watched keys with their flag. The caller has to
    /// unwatch them.
    pub fn take_watched(&mut self) -> (WatchedKeys, WatchFlag) {
        self.client.watched.store(0, Ordering::Relaxed);
        (std::mem::take(&mut self.watched), std::mem::take(&mut self.watch_flag))
    }

    /// Continues a watch that was [taken](Session::take_watched) from an earlier session.
    pub fn resume_watch(&mut self, (watched, flag): (WatchedKeys, WatchFlag)) {
        self.watched = watched.unparked();
        self.watch_flag = flag;
    }

    /// Records that another node watches `keys`, which are not empty.
    pub fn watch_remotely(&mut self, keys: Args<'_>, queue_id: QueueId) -> RemoteWatch {
        // This node sees no writes to them, so the transaction must not run here.
        self.watch_flag.raise();
        self.client.watched.fetch_add(keys.len(), Ordering::Relaxed);
        self.watched.insert_remote(self.database, keys, queue_id)
    }

    pub fn log_in(&mut self, login: Login) {
        self.client.set_names(|names| names.user = user_name(&login));
        self.login = login;
        self.login_state = LoginState::Done;
    }
}

fn user_name(login: &Login) -> String {
    String::from_utf8_lossy(login.last_seen().name()).into_owned()
}
