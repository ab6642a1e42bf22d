//! `cluster`: commands for operators of a cluster.
//!
//! `start` runs nodes on this machine. All other commands connect to any node of a running cluster,
//! which forwards them if necessary.

mod backup;
mod members;
mod report;
mod restore;
mod start;
mod tables;

use aryavarth_topology::status::ClusterStatus;

pub(super) use self::report::look;
pub(super) use self::restore::restore_to_directory;
use super::{Context, Location};
use crate::arguments::{Cluster, ClusterCommand};
use crate::cluster_backup;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Output;
use crate::remote::{Endpoint, Link, NodeAddress, ServerKind};

pub fn run(arguments: &Cluster, context: &Context, output: &mut Output) -> Result<()> {
    match &arguments.command {
        ClusterCommand::Start(start) => {
            let directory = context.directory()?;
            cluster_backup::refuse(directory)?;
            start::run(start, directory)
        }
        ClusterCommand::Init(init) => members::init(init, context, output),
        ClusterCommand::Status(status) => report::run(status, context, output),
        ClusterCommand::Add(add) => members::add(add, context, output),
        ClusterCommand::Drain(drain) => members::drain(drain, context, output),
        ClusterCommand::Undrain(chosen) => members::undrain(chosen, context, output),
        ClusterCommand::Remove(remove) => members::remove(remove, context, output),
        ClusterCommand::Rebalance => members::rebalance(context, output),
        ClusterCommand::Transfer(transfer) => members::transfer(transfer, context, output),
        ClusterCommand::ReplicationFactor(factor) => members::factor(factor, context, output),
        ClusterCommand::EnableSharding => members::enable_sharding(context, output),
        ClusterCommand::Finalize => members::finalize(context, output),
        ClusterCommand::Backup(backup) => backup::run(backup, context, output),
        ClusterCommand::Restore(restore) => restore::run(restore, context, output),
    }
}

/// Connects to the node at `--addr`.
fn connect(context: &Context) -> Result<Link> {
    match context.location() {
        Location::Server(endpoint) => endpoint.connect(),
        Location::Directory(_) => Err(no_address()),
    }
}

/// The status of the cluster behind `link`. If the server belongs to no cluster, the failure has
/// the hint that `advice` returns.
fn status(link: &mut Link, advice: impl FnOnce(&Endpoint) -> String) -> Result<ClusterStatus> {
    report::look(link).map_err(|failure| {
        let endpoint = link.endpoint();
        if !failure.is(Exit::Refused) {
            return failure;
        }
        match ServerKind::of(endpoint) {
            Some(ServerKind::Standalone | ServerKind::Redis) => {
                let address = &endpoint.address;
                let text = format!("{address} is no node of a cluster: {}", advice(endpoint));
                failure.hinted_if_bare(Exit::Refused, text)
            }
            Some(ServerKind::Cluster) | None => failure,
        }
    })
}

/// The node behind `link`, and all others as alternatives if it fails.
fn everywhere(link: &Link, status: &ClusterStatus) -> Endpoint {
    let mut endpoint = link.endpoint().clone();
    let others = status.nodes.iter().filter(|node| !node.myself);
    let places = others.filter_map(|node| {
        let (host, port) = node.client.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']).to_owned();
        Some(NodeAddress { host, port: port.parse().ok()? })
    });
    endpoint.others = places.collect();
    endpoint
}

fn no_address() -> Failure {
    Failure::new(Exit::Usage, "name a node of the cluster with --addr HOST:PORT")
}
