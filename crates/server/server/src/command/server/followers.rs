//! Reports this node's followers and their progress, for `ROLE` and `INFO`.
//!
//! A Redis replica follows its master for the whole dataset, so a single offset describes its
//! position. Here each shard has its own log, so a node's offset is defined as the total number of
//! log entries that it holds for the shards that this node leads:
//!
//! ```text
//!  shard 2: node 1 has 40 entries, node 3 has 38  ─┐     offset of node 1: 40 + 12
//!  shard 7: node 1 has 12 entries                 ─┴─▶   offset of node 3: 38
//! ```
//!
//! While the Redis replication feed is active, its replicas are listed as well and all offsets
//! refer to the feed. A node's offset is then the leader's offset minus the number of entries that
//! the node is missing.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth_acl::spec::{CommandProperties, ExecutingNode};
use aryavarth_keyspace::error::CommandResult;
use aryavarth_node::ClusterHandle;
use aryavarth_replication::GroupStatus;
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::{NodeId, Reachability};

use crate::command::Command;
use crate::psync::primary::feed::{self, ReplicaPhase, ReplicaProgress, ReplicationFeed};
use crate::psync::replica::LinkState;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::new("role", role)
    .runs_on(ExecutingNode::Node)
    .property(CommandProperties::ALLOWED_IN_CONSOLE)
    .arity(1)
    .flags("fast noscript loading stale")
    .categories("admin dangerous")
    .docs(
        "Says whether this server leads or follows, with peers and offsets",
        "2.8.12",
        "O(N) for N replicas",
    )];

/// `ROLE`: reports `master` unless the server follows a Redis primary or the leader of a replicated
/// server. In a cluster, the listed replicas are the followers of the shards that this node leads.
fn role(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if let Some(followed) = cx.server().replica.source_state() {
        reply.array_header(5);
        reply.bulk(b"slave");
        let master = followed.master_address();
        reply.bulk(master.host.as_bytes());
        reply.integer(master.port.into());
        reply.bulk(match followed.worst_link_state() {
            LinkState::Broken => b"connect",
            LinkState::Connecting => b"connecting",
            LinkState::Loading => b"sync",
            LinkState::Connected => b"connected",
        });
        reply.integer(cx.server().replica.offset(&followed).map_or(-1, |offset| offset as i64));
        return Ok(());
    }
    if let Some(followed) = cx.server().reported_follower_status(cx.session) {
        let (host, port) = followed.host_and_port();
        reply.array_header(5);
        reply.bulk(b"slave");
        reply.bulk(host.as_bytes());
        reply.integer(port.into());
        reply.bulk(if followed.leader.is_some() { b"connected" } else { b"connect" });
        reply.integer(followed.offset as i64);
        return Ok(());
    }
    let server = cx.server();
    let FollowerReport { offset, mut followers, .. } =
        FollowerReport::collect(server.cluster.as_deref(), &server.primary.feed);
    followers.retain(|follower| follower.has_data);
    reply.array_header(3);
    reply.bulk(b"master");
    reply.integer(offset as i64);
    reply.array_header(followers.len());
    for follower in followers {
        reply.array_header(3);
        reply.bulk(follower.host.as_bytes());
        reply.bulk(follower.port.to_string().as_bytes());
        reply.bulk(follower.offset.to_string().as_bytes());
    }
    Ok(())
}

/// The nodes and replicas that follow this server.
#[derive(Default)]
pub(crate) struct FollowerReport {
    /// This server's replication offset. If the replication feed is active, this is the feed's
    /// offset. Otherwise it is the sum of the log positions of the server's shards.
    pub offset: u64,
    pub followers: Vec<Follower>,
    /// The status of the Redis replication feed, or `None` while it is inactive.
    pub feed: Option<feed::FeedStatus>,
}

pub(crate) struct Follower {
    /// The host on which the follower accepts clients.
    pub host: String,
    pub port: u16,
    /// The replication state as shown by `INFO`, such as `online`.
    pub state: &'static str,
    /// Whether the follower has the dataset. This is `false` for a replica that has not finished
    /// receiving its snapshot.
    has_data: bool,
    pub offset: u64,
    /// An upper bound on the time since the follower was last heard from.
    pub silent_for: Duration,
}

impl FollowerReport {
    pub(crate) fn collect(
        cluster: Option<&ClusterHandle>,
        feed: &ReplicationFeed,
    ) -> FollowerReport {
        let mut all = cluster.map(FollowerReport::from_cluster).unwrap_or_default();
        if feed.has_history() {
            let feed = feed.status();
            for node in &mut all.followers {
                node.offset = feed.offset.saturating_sub(all.offset.saturating_sub(node.offset));
            }
            all.followers.extend(feed.replicas.iter().map(Follower::from_replica));
            (all.offset, all.feed) = (feed.offset, Some(feed));
        }
        all
    }

    fn from_cluster(cluster: &ClusterHandle) -> FollowerReport {
        let view = cluster.views.latest_view();
        let mut all = FollowerReport::default();
        let mut found: BTreeMap<NodeId, (u64, Duration)> = BTreeMap::new();
        for status in led(cluster) {
            all.offset += status.last.map_or(0, |last| last.0);
            for member in status.members.iter().filter(|member| Some(member.node) != view.myself) {
                let (offset, silent_for) = found.entry(member.node).or_default();
                *offset += member.matched.map_or(0, |matched| matched.0);
                *silent_for = member.silent_for.unwrap_or_default().max(*silent_for);
            }
        }
        let follower = |(node, (offset, silent_for))| {
            let state = match view.nodes.get(&node) {
                None | Some(Reachability::Reachable) => "online",
                Some(Reachability::Unreachable | Reachability::Lost) => "offline",
            };
            let address = view.client_address(node)?;
            let host = address.host().to_owned();
            let port = address.port();
            Some(Follower { host, port, state, has_data: true, offset, silent_for })
        };
        all.followers = found.into_iter().filter_map(follower).collect();
        all
    }
}

impl Follower {
    fn from_replica(replica: &ReplicaProgress) -> Follower {
        Follower {
            host: match &replica.host {
                Some(host) => host.to_string(),
                None => replica.client.origin().address().to_string(),
            },
            port: replica.port,
            state: match replica.phase {
                ReplicaPhase::Online => "online",
                ReplicaPhase::Admitted => "wait_bgsave",
                _ => "send_bulk",
            },
            has_data: replica.phase == ReplicaPhase::Online,
            offset: replica.offset(),
            silent_for: replica.time_since_ack().unwrap_or_default(),
        }
    }
}

/// Returns the status of each data shard that this node leads.
fn led(cluster: &ClusterHandle) -> impl Iterator<Item = GroupStatus> {
    let groups =
        cluster.shards.locally_led_shards().filter_map(|shard| cluster.shards.get(shard).group());
    groups.map(|group| group.status())
}
