//! A test client that calls command handlers directly, without a server.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use aryavarth::KvStore;
use aryavarth_acl::spec::CommandList;
use aryavarth_acl::{AclStore, Login};
use aryavarth_keyspace::error::CommandError;
use aryavarth_keyspace::fieldsets::Fieldsets;
use aryavarth_keyspace::handles::access::{DataAccess, ReadClock};
use aryavarth_keyspace::handles::context::{CallState, CommandMode, Visibility};
use aryavarth_keyspace::handles::probe::TestProbe;
use aryavarth_keyspace::testing::{RejectingLog, new_test_dataset};
use aryavarth_keyspace::{CallerState, Context, LookupCounters, ReadPreference, RequestOrigin};
use aryavarth_resp::{Args, OwnedRequest, Protocol, Reply};
use aryavarth_write_path::{Log, QueueId, QueueState};

use crate::FAMILIES;
use crate::definition::Command;

pub struct Client<'s> {
    pub access: DataAccess<'s>,
    login: Login,
    fieldsets: Fieldsets,
}

impl Client<'_> {
    /// Sets up the execution context for the request `words`, and calls `run` instead of the
    /// command's handler.
    pub fn with_context<R>(
        &mut self,
        words: &[&str],
        run: impl FnOnce(&mut Context<'_, '_>, Args<'_>) -> R,
    ) -> R {
        let request = OwnedRequest::from_arguments(words.iter().map(|word| word.as_bytes()));
        let caller = CallerState {
            login: &self.login,
            sender: RequestOrigin::Client,
            reads: &ReadPreference::Leader,
            flags: &Arc::default(),
            author: None,
            fieldsets: &mut self.fieldsets,
        };
        let args = request.args();
        let mut call = CallState::new(QueueId::FIRST, Visibility::Uncommitted);
        self.access.enable_auto_propose();
        run(
            &mut Context::new(&mut self.access, &mut call, caller, find(args), CommandMode::Single),
            args,
        )
    }

    /// Runs a command and returns its RESP-encoded reply. Panics if the command fails.
    pub fn run(&mut self, words: &[&str]) -> String {
        self.with_context(words, run)
    }

    pub fn queue(&mut self) -> &mut QueueState {
        self.access.lock_queue(QueueId::FIRST)
    }
}

fn find(args: Args<'_>) -> &'static Command {
    let mut all = FAMILIES.iter().flat_map(|family| family.commands);
    let command = all.find(|command| args.matches_keyword(0, command.name)).unwrap();
    command
        .declared_subcommands
        .iter()
        .find(|sub| args.matches_keyword(1, sub.name))
        .unwrap_or(command)
}

/// Runs a command the way a worker thread would, and returns its RESP-encoded reply.
pub fn try_run(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result<String, CommandError> {
    let mode = cx.mode;
    let mut bytes = Vec::new();
    TestProbe(cx).data_access().begin_command(mode);
    cx.begin_command(args)?;
    let result = find(args).run.unwrap()(cx, args, &mut Reply::new(&mut bytes, Protocol::Two));
    cx.finish_command(result).map(|()| String::from_utf8(bytes).unwrap())
}

pub fn run(cx: &mut Context<'_, '_>, args: Args<'_>) -> String {
    try_run(cx, args).unwrap()
}

/// Calls `test` with a client for an empty store, and a flag that makes the log reject batches when
/// set.
pub fn with_client(test: impl FnOnce(&mut Client<'_>, &AtomicBool)) {
    with_client_and_log(RejectingLog::new, |client, log| test(client, &log.refuses));
}

/// Calls `test` with a client for an empty store that uses the log built by `create`.
pub fn with_client_and_log<L: Log + 'static>(
    create: impl FnOnce(KvStore) -> L,
    test: impl FnOnce(&mut Client<'_>, &L),
) {
    let (data, log) = new_test_dataset(create);
    let lookups = LookupCounters::default();
    let access = DataAccess::new(&data, RequestOrigin::Client, ReadClock::Expiry, &lookups);
    let login = AclStore::new(CommandList::new(&[])).default_login();
    test(&mut Client { access, login, fieldsets: Fieldsets::default() }, &log);
}
