//! Arguments of `aryavarth cluster`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::examples;
use crate::units::parse_span;

#[derive(Debug, Args)]
pub struct Cluster {
    #[command(subcommand)]
    pub command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Run a cluster on this machine until Ctrl-C, to try it
    #[command(after_help = examples::CLUSTER_START)]
    Start(Start),
    /// Found a cluster, once, of nodes that wait with the same --join; --addr names any of them
    Init(Init),
    /// Show the state of the cluster and its nodes; exit code 0 if all is well, 16 if copies are
    /// missing, 17 if some data is unavailable
    Status(Status),
    /// Make a waiting node (`serve --cluster`) join the cluster of --addr
    Add(Add),
    /// Move all replicas away from a node; it stays a member
    Drain(Drain),
    /// Cancel `drain` or `remove`: the node takes replicas again
    Undrain(Chosen),
    /// Drain a node, then remove it from the cluster
    Remove(Remove),
    /// Continue from the surviving nodes after a majority was lost permanently; shows what may be
    /// lost, and changes nothing without --confirm
    Recover(Recover),
    /// Confirm that a stopped node has moved to another peer address, and is not a copy
    SetAddress(SetAddress),
    /// Turn copies or snapshots of the directories of a cluster into a new, independent cluster;
    /// rewrites the directories in place
    #[command(after_help = examples::CLUSTER_FORK)]
    Fork(Fork),
    /// Spread the leaders over the nodes again, and cancel transfers
    Rebalance,
    /// Make a node the leader
    #[command(allow_missing_positional = true)]
    Transfer(Transfer),
    /// Set the number of copies of the data
    ReplicationFactor(Factor),
    /// Make a replicated server a sharded cluster, for good
    EnableSharding,
    /// End an upgrade once all nodes run the new release: its features are used, and no node can go
    /// back
    Finalize,
}

#[derive(Debug, Args)]
pub struct Start {
    /// Number of nodes; nodes of an earlier start are started, too
    #[arg(long, default_value = "3", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(Start::MAX_NODES)))]
    pub nodes: u16,
    /// Number of shards of a new cluster [default: two for three nodes, and more if a node would
    /// have none]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub shards: Option<u16>,
    /// Run a replicated server, which clients see as one Redis, instead of a sharded cluster
    #[arg(long, conflicts_with = "shards")]
    pub replicated: bool,
    /// Client port of the first node; the other nodes use the ports after it. The port for other
    /// nodes is 10,000 higher, and that of the admin endpoint (/status, /metrics) 20,000 higher
    #[arg(long, default_value = "7001", value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=45_000))]
    pub port: u16,
}

#[derive(Debug, Args)]
pub struct Init {
    /// Fixed number of shards [default: begins with one, and adds shards as nodes join]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub shards: Option<u16>,
    /// Number of copies of the data [default: 3]
    #[arg(long, value_name = "N", value_parser = ["1", "3", "5"])]
    pub replication_factor: Option<String>,
    /// How long to wait for the other nodes to join; they keep trying after that
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_span)]
    pub within: Duration,
}

#[derive(Debug, Args)]
pub struct Status {
    /// Update the output every second until Ctrl-C
    #[arg(long)]
    pub watch: bool,
}

#[derive(Debug, Args)]
pub struct Add {
    /// Client address of the waiting node
    #[arg(value_name = "HOST:PORT")]
    pub node: String,
    /// How long to wait for the node to join; it keeps trying after that
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_span)]
    pub within: Duration,
}

#[derive(Debug, Args)]
pub struct Chosen {
    /// The node: its id, the beginning of its name, or its client address
    pub node: String,
    /// Wait until it is finished, and show what is left
    #[arg(long)]
    pub until_done: bool,
}

#[derive(Debug, Args)]
pub struct Drain {
    #[command(flatten)]
    pub chosen: Chosen,
    /// Proceed even if the remaining nodes are too few for the present number of copies
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct Remove {
    #[command(flatten)]
    pub chosen: Chosen,
    /// Proceed even if the remaining nodes are too few for the present number of copies
    #[arg(long, conflicts_with = "lost")]
    pub force: bool,
    /// The node will not come back: rebuild its replicas from the others
    #[arg(long)]
    pub lost: bool,
}

#[derive(Debug, Args)]
pub struct Recover {
    /// Execute the plan that was shown with this code
    #[arg(long, value_name = "CODE")]
    pub confirm: Option<String>,
}

#[derive(Debug, Args)]
pub struct SetAddress {
    /// The id of the node, as `cluster status` shows it
    pub node: u64,
    /// Its new address for other nodes, as in its --peer-addr
    #[arg(value_name = "IP:PORT")]
    pub peer: SocketAddr,
}

#[derive(Debug, Args)]
pub struct Fork {
    /// The copies, all in one command; no server may be running on them. One copy is enough for a
    /// replicated server
    #[arg(required = true, value_name = "DIRECTORY")]
    pub directories: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub struct Transfer {
    /// Only in a sharded cluster: the number of a shard, or `all` for every shard of which the node
    /// has a replica
    #[arg(default_value = "all")]
    pub shard: String,
    /// The node: its id, the beginning of its name, or its client address
    pub node: String,
}

#[derive(Debug, Args)]
pub struct Factor {
    /// Number of replicas
    #[arg(value_parser = ["1", "3", "5"])]
    pub factor: String,
}

impl Start {
    /// Maximum number of nodes on one machine.
    pub const MAX_NODES: u16 = 16;

    /// The directory of node `number`; the first node has number 1.
    pub fn directory(&self, all: &std::path::Path, number: u16) -> PathBuf {
        all.join(format!("node-{number}"))
    }
}
