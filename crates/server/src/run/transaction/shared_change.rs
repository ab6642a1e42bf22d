//! Transactions that change the users or settings of a replicated server.
//!
//! Such a command waits for the other nodes, so it must hold neither a worker nor a queue. The
//! transaction runs as a long one: on another thread, with its keys locked.

use super::aborted;
use super::scripted::{Movable, movable};
use crate::error::CommandResult;
use crate::server::Server;
use crate::session::Transaction;

const CHANGES: [&str; 5] = ["config|set", "acl|setuser", "acl|deluser", "acl|load", "acl|save"];

pub(super) fn is_shared_change(server: &Server, transaction: &Transaction) -> bool {
    server.replicated.is_some()
        && transaction.commands().any(|(spec, _)| CHANGES.contains(&spec.full_name))
}

/// Refuses the whole transaction if one of its commands needs the worker of the connection.
pub(super) fn admit(transaction: &Transaction) -> CommandResult {
    let Some((spec, _)) = transaction.commands().find(|(spec, _)| movable(spec) == Movable::Never)
    else {
        return Ok(());
    };
    Err(aborted(&format!(
        "a replicated server cannot run '{}' together with a change of users or settings: send it \
         outside of the transaction",
        spec.full_name
    )))
}
