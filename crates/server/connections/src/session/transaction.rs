//! The commands that `MULTI` has queued.

use std::sync::atomic::Ordering;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{CommandSpec, SpecialCommand};
use aryavarth_keyspace::error::CommandResult;
use aryavarth_resp::{Args, OwnedRequest};
use aryavarth_topology::Database;

use super::Session;

#[derive(Default)]
pub struct Transaction {
    queue: Vec<(&'static CommandSpec, OwnedRequest)>,
    /// Whether a command was rejected while being queued, which makes `EXEC` fail.
    has_errors: bool,
    /// The database chosen by the last queued `SELECT`, used to check the permissions of later
    /// commands.
    selected: Option<Database>,
    /// Memory used by the queued commands, in bytes.
    memory: usize,
}

impl Transaction {
    pub fn push(&mut self, spec: &'static CommandSpec, args: Args<'_>) {
        let queued = (spec, OwnedRequest::from_args(args));
        self.charge_memory(queued.1.allocated_bytes() + size_of_val(&queued));
        self.queue.push(queued);
    }

    pub fn commands(&self) -> impl ExactSizeIterator<Item = (&'static CommandSpec, Args<'_>)> {
        self.queue.iter().map(|(spec, request)| (*spec, request.args()))
    }

    pub fn keys(&self) -> Vec<&[u8]> {
        let mut keys = Vec::new();
        self.commands().for_each(|(spec, args)| keys.extend(spec.key_names(&args)));
        keys
    }

    pub fn has_script(&self) -> bool {
        self.commands().any(|(spec, _)| spec.is_script())
    }

    pub fn may_write(&self) -> bool {
        self.commands().any(|(spec, _)| spec.may_write())
    }

    /// Returns whether any queued command has `flag`.
    pub fn has_command_with_flag(&self, flag: Flags) -> bool {
        self.commands().any(|(spec, _)| spec.flags.contains(flag))
    }

    #[inline]
    pub fn has_errors(&self) -> bool {
        self.has_errors
    }

    #[inline]
    pub fn memory_usage(&self) -> usize {
        self.memory
    }

    /// Adds `bytes` to the memory charged to the transaction.
    pub fn charge_memory(&mut self, bytes: usize) {
        self.memory += bytes;
    }
}

impl Session {
    /// Starts queuing commands, as requested by `MULTI`.
    pub fn begin_transaction(&mut self) {
        self.resume_transaction(Transaction::default());
    }

    /// Reinstates a transaction that was taken from the session, so that its `EXEC` can be retried
    /// later.
    pub fn resume_transaction(&mut self, transaction: Transaction) {
        self.client.queued.store(transaction.queue.len() as i64, Ordering::Relaxed);
        self.transaction = Some(transaction);
    }

    /// Takes the open transaction so that the caller can execute or discard it.
    pub fn end_transaction(&mut self) -> Option<Transaction> {
        self.client.queued.store(-1, Ordering::Relaxed);
        self.transaction.take()
    }

    #[inline]
    pub fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    #[inline]
    pub fn transaction(&self) -> Option<&Transaction> {
        self.transaction.as_ref()
    }

    /// Adds a command to the transaction, if there is one.
    pub fn enqueue(&mut self, spec: &'static CommandSpec, args: Args<'_>) {
        if let Some(transaction) = &mut self.transaction {
            transaction.push(spec, args);
            self.client.queued.store(transaction.queue.len() as i64, Ordering::Relaxed);
        }
    }

    /// Marks the open transaction, if any, so that `EXEC` will fail.
    pub fn fail_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.has_errors = true;
        }
    }

    /// Records a queued `SELECT`, so that later commands are checked for permission in the right
    /// database.
    pub fn select_in_transaction(&mut self, database: Database) {
        if let Some(transaction) = &mut self.transaction {
            transaction.selected = Some(database);
        }
    }

    /// Returns the database that the next command will use, taking any queued `SELECT` into
    /// account.
    #[inline]
    pub fn effective_database(&self) -> Database {
        self.transaction().and_then(|it| it.selected).unwrap_or(self.database)
    }

    /// Calls `check` for each queued command, stopping at the first error. During these calls the
    /// session holds an empty transaction, so that the commands are checked as if they had just
    /// been sent after `MULTI`.
    pub fn check_queued_commands(
        &mut self,
        mut check: impl FnMut(&mut Session, &'static CommandSpec, Args<'_>) -> CommandResult,
    ) -> CommandResult {
        let Some(queued) = self.transaction.as_mut().map(std::mem::take) else { return Ok(()) };
        let outcome = queued.commands().try_for_each(|(spec, args)| check(self, spec, args));
        self.transaction = Some(queued);
        outcome
    }

    /// Returns the commands queued since `MULTI`.
    pub fn queued_commands(&self) -> impl Iterator<Item = (&'static CommandSpec, Args<'_>)> {
        self.transaction.iter().flat_map(Transaction::commands)
    }

    /// Returns the keys of all commands queued since `MULTI`.
    pub fn queued_keys(&self) -> Vec<&[u8]> {
        self.transaction.as_ref().map_or_else(Vec::new, Transaction::keys)
    }

    /// Returns whether a command may modify data. For `EXEC`, this depends on the queued commands.
    #[inline]
    pub fn may_write(&self, spec: &CommandSpec) -> bool {
        spec.may_write()
            || spec.special == SpecialCommand::Exec
                && self.queued_commands().any(|(it, _)| it.may_write())
    }
}
