//! `cluster`: subcommands for administering a cluster.
//!
//! `start` runs nodes on this machine, and `fork` rewrites the directories of stopped nodes. All
//! other subcommands connect to any node of a running cluster, which forwards the request if
//! necessary.

mod members;
mod report;
mod start;
mod tables;

use std::os::unix::process::CommandExt;
use std::process::Command;

pub(super) use self::report::fetch_status;
use super::{Context, StoreLocation, serve};
use crate::arguments::{ClusterArgs, ClusterCommand, ForkArgs};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::logical_backup;
use crate::output::{Output, OutputStyle};
use crate::remote::ServerConnection;

pub fn run(arguments: &ClusterArgs, context: &Context, output: &mut Output) -> Result<()> {
    match &arguments.command {
        ClusterCommand::Start(start) => {
            let directory = context.directory()?;
            logical_backup::reject_backup_directory(directory)?;
            start::run(start, directory)
        }
        ClusterCommand::Init(init) => members::init(init, context, output),
        ClusterCommand::Status(status) => report::run(status, context, output),
        ClusterCommand::Add(add) => members::add(add, context, output),
        ClusterCommand::Drain(drain) => members::drain(drain, context, output),
        ClusterCommand::Undrain(chosen) => members::undrain(chosen, context, output),
        ClusterCommand::Remove(remove) => members::remove(remove, context, output),
        ClusterCommand::Recover(recover) => members::recover(recover, context, output),
        ClusterCommand::SetAddress(moved) => members::set_address(moved, context, output),
        ClusterCommand::Fork(fork) => Err(run_fork(fork, output.style())),
        ClusterCommand::Rebalance => members::rebalance(context, output),
        ClusterCommand::Transfer(transfer) => {
            members::transfer_leadership(transfer, context, output)
        }
        ClusterCommand::ReplicationFactor(factor) => {
            members::set_replication_factor(factor, context, output)
        }
        ClusterCommand::EnableSharding => members::enable_sharding(context, output),
        ClusterCommand::Finalize => members::finalize(context, output),
    }
}

/// Replaces this process with the server binary, which rewrites the directories. Returns only if
/// the binary cannot be executed.
fn run_fork(arguments: &ForkArgs, style: OutputStyle) -> Failure {
    let style = if style == OutputStyle::Json { "json" } else { "text" };
    let mut server = Command::new(serve::server_binary());
    serve::server_launch_error(&server.args(["--fork", style]).args(&arguments.directories).exec())
}

/// Connects to the node at `--addr`.
fn connect(context: &Context) -> Result<ServerConnection> {
    match context.location() {
        StoreLocation::Server(endpoint) => endpoint.connect(),
        StoreLocation::Directory(_) => Err(no_address()),
    }
}

fn no_address() -> Failure {
    Failure::new(Exit::Usage, "name a node of the cluster with --addr HOST:PORT")
}
