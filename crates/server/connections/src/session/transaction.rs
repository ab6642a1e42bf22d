//! The commands that `MULTI` has queued.

use std::sync::atomic::Ordering;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{Spec, Special};
use aryavarth_keyspace::error::CommandResult;
use aryavarth_resp::{Args, OwnedRequest};
use aryavarth_topology::Database;

use super::Session;

#[derive(Default)]
pub struct Transaction {
    queue: Vec<(&'static Spec, OwnedRequest)>,
    /// Whether a command was refused. Then `EXEC` fails.
    has_errors: bool,
    /// The database of the last queued `SELECT`, for the permissions of later commands.
    selected: Option<Database>,
    /// Memory of the queue, in bytes.
    memory: usize,
}

impl Transaction {
    pub fn push(&mut self, spec: &'static Spec, args: Args<'_>) {
        let queued = (spec, OwnedRequest::copy(args));
        self.charge(queued.1.memory() + size_of_val(&queued));
        self.queue.push(queued);
    }

    pub fn commands(&self) -> impl ExactSizeIterator<Item = (&'static Spec, Args<'_>)> {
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

    /// Whether one of the commands has this flag.
    pub fn has(&self, flag: Flags) -> bool {
        self.commands().any(|(spec, _)| spec.flags.contains(flag))
    }

    #[inline]
    pub fn has_errors(&self) -> bool {
        self.has_errors
    }

    #[inline]
    pub fn memory(&self) -> usize {
        self.memory
    }

    /// Counts more bytes as memory of the queue.
    pub fn charge(&mut self, bytes: usize) {
        self.memory += bytes;
    }
}

impl Session {
    /// `MULTI`
    pub fn begin_transaction(&mut self) {
        self.resume_transaction(Transaction::default());
    }

    /// Continues a transaction that was ended, so that its `EXEC` can run later.
    pub fn resume_transaction(&mut self, transaction: Transaction) {
        self.client.queued.store(transaction.queue.len() as i64, Ordering::Relaxed);
        self.transaction = Some(transaction);
    }

    /// Returns the transaction, to run or discard it.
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
    pub fn enqueue(&mut self, spec: &'static Spec, args: Args<'_>) {
        if let Some(transaction) = &mut self.transaction {
            transaction.push(spec, args);
            self.client.queued.store(transaction.queue.len() as i64, Ordering::Relaxed);
        }
    }

    /// Makes `EXEC` fail, if there is a transaction.
    pub fn fail_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.has_errors = true;
        }
    }

    /// Records a queued `SELECT`, for the permissions of later commands.
    pub fn select_in_transaction(&mut self, database: Database) {
        if let Some(transaction) = &mut self.transaction {
            transaction.selected = Some(database);
        }
    }

    /// The database that the next command will use: a queued `SELECT` counts.
    #[inline]
    pub fn next_database(&self) -> Database {
        self.transaction().and_then(|it| it.selected).unwrap_or(self.database)
    }

    /// Passes the queued commands to `check`, as if they were being queued in a new transaction.
    pub fn check_queued(
        &mut self,
        mut check: impl FnMut(&mut Session, &'static Spec, Args<'_>) -> CommandResult,
    ) -> CommandResult {
        let Some(queued) = self.transaction.as_mut().map(std::mem::take) else { return Ok(()) };
        let outcome = queued.commands().try_for_each(|(spec, args)| check(self, spec, args));
        self.transaction = Some(queued);
        outcome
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
}
