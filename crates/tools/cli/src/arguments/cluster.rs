//! Arguments of `aryavarth cluster`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::examples;
use crate::units::parse_duration;

#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    pub command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Run a local trial cluster until Ctrl-C is pressed
    #[command(after_help = examples::CLUSTER_START)]
    Start(StartArgs),
    /// Bootstrap a new cluster from waiting nodes that share the same --join; run it once, with
    /// --addr set to any of them
    Init(InitArgs),
    /// Show the state of the cluster and its nodes; exit code 0 if healthy, 16 if replicas are
    /// missing, 17 if some data is unavailable
    Status(StatusArgs),
    /// Add a waiting node (`serve --cluster`) to the cluster at --addr
    Add(AddNodeArgs),
    /// Move all replicas off a node without removing it from the cluster
    Drain(DrainArgs),
    /// Cancel `drain` or `remove`, so that the node accepts replicas again
    Undrain(NodeSelection),
    /// Drain a node, then remove it from the cluster
    Remove(RemoveNodeArgs),
    /// Recover from the surviving nodes after a permanent loss of quorum; shows what may be lost,
    /// and changes nothing without --confirm
    Recover(RecoverArgs),
    /// Confirm that a stopped node has moved to another peer address, and is not a copy
    SetAddress(SetAddressArgs),
    /// Turn copies or snapshots of the directories of a cluster into a new, independent cluster;
    /// rewrites the directories in place
    #[command(after_help = examples::CLUSTER_FORK)]
    Fork(ForkArgs),
    /// Redistribute shard leaders across the nodes, and cancel manual transfers
    Rebalance,
    /// Transfer leadership to a node
    #[command(allow_missing_positional = true)]
    Transfer(TransferLeaderArgs),
    /// Set the number of copies of the data
    ReplicationFactor(ReplicationFactorArgs),
    /// Permanently convert a replicated server into a sharded cluster
    EnableSharding,
    /// Finalize an upgrade once all nodes run the new release; this enables its features and rules
    /// out a downgrade
    Finalize,
}

#[derive(Debug, Args)]
pub struct StartArgs {
    /// Number of nodes; nodes created by an earlier run are also started
    #[arg(long, default_value = "3", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(StartArgs::MAX_NODES)))]
    pub nodes: u16,
    /// Number of shards in a new cluster [default: two for three nodes, or more if needed to give
    /// every node a shard]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub shards: Option<u16>,
    /// Run a replicated server, which clients see as one Redis, instead of a sharded cluster
    #[arg(long, conflicts_with = "shards")]
    pub replicated: bool,
    /// Client port of the first node; the other nodes use consecutive ports. Each node's peer port
    /// is 10,000 higher, and its admin port (/status, /metrics) 20,000 higher
    #[arg(long, default_value = "7001", value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=45_000))]
    pub port: u16,
}

#[derive(Debug, Args)]
pub struct InitArgs {
    /// Fixed number of shards [default: begins with one, and adds shards as nodes join]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub shards: Option<u16>,
    /// Number of copies of the data [default: 3]
    #[arg(long, value_name = "N", value_parser = ["1", "3", "5"])]
    pub replication_factor: Option<String>,
    /// How long to wait for the other nodes to join and receive their replicas; they keep trying
    /// after that
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    pub within: Duration,
}

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Update the output every second until Ctrl-C
    #[arg(long)]
    pub watch: bool,
}

#[derive(Debug, Args)]
pub struct AddNodeArgs {
    /// Client address of the waiting node
    #[arg(value_name = "HOST:PORT")]
    pub node: String,
    /// How long to wait for the node to join; it keeps trying after that
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    pub within: Duration,
}

#[derive(Debug, Args)]
pub struct NodeSelection {
    /// Node id, name prefix or client address
    pub node: String,
    /// Wait for the operation to finish, and show the remaining work
    #[arg(long)]
    pub until_done: bool,
}

#[derive(Debug, Args)]
pub struct DrainArgs {
    #[command(flatten)]
    pub chosen: NodeSelection,
    /// Proceed even if too few nodes would remain for the current number of replicas
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct RemoveNodeArgs {
    #[command(flatten)]
    pub chosen: NodeSelection,
    /// Proceed even if too few nodes would remain for the current number of replicas
    #[arg(long, conflicts_with = "lost")]
    pub force: bool,
    /// Treat the node as permanently lost, and rebuild its replicas from the other nodes
    #[arg(long)]
    pub lost: bool,
}

#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Execute the recovery plan that was shown with this confirmation code
    #[arg(long, value_name = "CODE")]
    pub confirm: Option<String>,
}

#[derive(Debug, Args)]
pub struct SetAddressArgs {
    /// Node id, as shown by `cluster status`
    pub node: u64,
    /// The node's new peer address, matching its --peer-addr
    #[arg(value_name = "IP:PORT")]
    pub peer: SocketAddr,
}

#[derive(Debug, Args)]
pub struct ForkArgs {
    /// All the copied directories, none of which may be in use by a server. One copy is enough for
    /// a replicated server
    #[arg(required = true, value_name = "DIRECTORY")]
    pub directories: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub struct TransferLeaderArgs {
    /// In a sharded cluster, the shard number, or `all` for every shard that has a replica on the
    /// node
    #[arg(default_value = "all")]
    pub shard: String,
    /// Node id, name prefix or client address
    pub node: String,
}

#[derive(Debug, Args)]
pub struct ReplicationFactorArgs {
    /// Number of replicas
    #[arg(value_parser = ["1", "3", "5"])]
    pub factor: String,
}

impl StartArgs {
    /// Maximum number of nodes on one machine.
    pub const MAX_NODES: u16 = 16;

    /// Returns the data directory of node `number` under `parent_directory`. Nodes are
    /// numbered from 1.
    pub fn node_directory(&self, parent_directory: &std::path::Path, number: u16) -> PathBuf {
        parent_directory.join(format!("node-{number}"))
    }
}
