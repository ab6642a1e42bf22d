//! The new node's side of joining a cluster: it contacts existing members until one of them admits
//! it.

use std::collections::BTreeSet;
use std::time::Duration;

use aryavarth_replication::{Error, JoinRequest, ProbeListener, Timeout, send_join_request};
use aryavarth_topology::{ClusterId, Incarnation, NodeId, Topology, Zone};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::StartupMode;
use crate::data_dir::DataDir;
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, MembershipPhase, StoreReplicaStatus};
use crate::files::saved_topology;
use crate::messages::{
    JoinAcceptedResponse, JoinCandidate, PeerRequest, PeerResponse, ReplacedNode, WaitingNode,
    decode, encode, encode_retry_response,
};
use crate::options::ClusterOptions;

/// How long a member may take to admit a node.
const JOIN_TIMEOUT: Timeout = Timeout::from_secs(10);
/// Delay after a failed join attempt before the next member is contacted.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of distinct error messages that are remembered to avoid logging them repeatedly.
const MAX_REMEMBERED: usize = 16;

/// The peer addresses that receive join requests in round-robin order. Addresses can be added while
/// a join is in progress.
#[derive(Debug, Default)]
pub(crate) struct JoinContacts(Mutex<Vec<String>>);

/// Indicates whether a newly added contact address is the first one, or the list already had
/// entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddContactOutcome {
    Already,
    First,
}

impl JoinContacts {
    /// Adds a contact address unless it is already listed, and reports whether the list was empty
    /// before.
    pub fn add(&self, address: String) -> AddContactOutcome {
        let mut contacts = self.0.lock();
        let asked =
            if contacts.is_empty() { AddContactOutcome::First } else { AddContactOutcome::Already };
        if !contacts.contains(&address) {
            contacts.push(address);
        }
        asked
    }

    /// Returns the address to contact on attempt number `turn`, or `None` if the list is empty.
    fn at(&self, turn: usize) -> Option<String> {
        let contacts = self.0.lock();
        contacts.get(turn % contacts.len().max(1)).cloned()
    }
}

impl From<Vec<String>> for JoinContacts {
    fn from(addresses: Vec<String>) -> JoinContacts {
        JoinContacts(Mutex::new(addresses))
    }
}

/// Sends join requests to `members` in turn until one admits this node.
///
/// # Errors
/// Fails if the cluster rejects the node permanently.
pub(crate) async fn request_admission(
    options: &ClusterOptions,
    incarnation: Incarnation,
    replaces: Option<ReplacedNode>,
    members: &JoinContacts,
) -> Result<JoinAcceptedResponse, NodeError> {
    let listener = listen(options, incarnation, || None).await;
    let asked =
        retry_until_admitted(options, (incarnation, replaces), members, listener.is_some()).await;
    if let Some(listener) = listener {
        listener.stop().await;
    }
    asked
}

/// Starts a listener that lets members verify connectivity to this process, and that reports
/// `state` to other processes without a cluster. Returns `None` if the peer address is unusable,
/// which the node reports as an error when it starts.
pub(crate) async fn listen(
    options: &ClusterOptions,
    incarnation: Incarnation,
    state: impl Fn() -> Option<WaitingNode> + Send + Sync + 'static,
) -> Option<ProbeListener> {
    #[cfg(feature = "simulated-cluster")]
    if options.simulated.is_some() {
        return None;
    }
    let answer = move |body: Bytes| match (decode(&body), state()) {
        (Some(PeerRequest::Waiting), Some(state)) => encode(&PeerResponse::Waiting(state)),
        _ => encode_retry_response("that node belongs to no cluster yet"),
    };
    let security = (options.tls.clone(), options.secret.clone());
    let started =
        ProbeListener::start(options.peer, security, options.timing, incarnation, Box::new(answer))
            .await;
    started.inspect_err(|error| tracing::warn!(%error, "cannot use the peer address")).ok()
}

/// Starts answering connectivity probes in a process that has neither a cluster nor an address to
/// join. This lets a cluster tell a node that has lost its data volume from a node that is not
/// running.
pub(crate) async fn listen_without_cluster(options: &ClusterOptions) -> Option<ProbeListener> {
    // This process has no identity yet. Reporting an empty `join` list prevents other processes
    // from including this one when they bootstrap a cluster.
    let state = WaitingNode {
        incarnation: 0,
        client: options.client.to_string(),
        listed: BTreeSet::new(),
        has_keys: false,
        is_founding: false,
    };
    listen(options, Incarnation(0), move || Some(state.clone())).await
}

pub(crate) async fn retry_until_admitted(
    options: &ClusterOptions,
    (incarnation, replaces): (Incarnation, Option<ReplacedNode>),
    members: &JoinContacts,
    listens: bool,
) -> Result<JoinAcceptedResponse, NodeError> {
    // Remember all logged errors rather than just the last one. A peer with a wrong certificate
    // alternates between two errors, which would otherwise be logged repeatedly.
    let mut said = BTreeSet::new();
    for turn in 0.. {
        let Some(member) = members.at(turn) else { break };
        let error = match request_admission_once(options, (incarnation, replaces), &member, listens)
            .await
        {
            Ok(welcome) => return Ok(welcome),
            Err(error @ NodeError::Refused(_)) => return Err(error),
            // A rejected connection is fatal only for a brand-new node. A node that was a member
            // before keeps trying, because it may remember addresses that now belong to another
            // cluster with a different secret.
            Err(error @ NodeError::Replication(Error::Refused(_))) if replaces.is_none() => {
                return Err(error);
            }
            Err(error) => error.to_string(),
        };
        if !said.contains(&error) {
            tracing::warn!(member, error, "join request not accepted yet; retrying");
            if said.len() == MAX_REMEMBERED {
                said.clear();
            }
            said.insert(error);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(NodeError::Refused("no member of the cluster is known".to_owned()))
}

async fn request_admission_once(
    options: &ClusterOptions,
    (incarnation, replaces): (Incarnation, Option<ReplacedNode>),
    member: &str,
    listens: bool,
) -> Result<JoinAcceptedResponse, NodeError> {
    let applicant = JoinCandidate {
        incarnation: incarnation.0,
        client: options.client.to_string(),
        peer: options.peer.to_string(),
        zone: options.zone.as_ref().map(Zone::to_string),
        replaces,
        listens,
        mode: options.mode,
        newest_version: options.newest_version,
    };
    let body = encode(&PeerRequest::Join(applicant));
    let answer = send_as_nonmember(options, incarnation, member, body).await?;
    match decode(&answer) {
        Some(PeerResponse::Welcome(welcome)) => Ok(welcome),
        Some(other) => Err(other.into_error()),
        None => Err(NodeError::Refused("the member sent an unexpected response".to_owned())),
    }
}

/// Sends a request to a member without identifying the sender as a node of the cluster.
pub(crate) async fn send_as_nonmember(
    options: &ClusterOptions,
    incarnation: Incarnation,
    member: &str,
    body: Bytes,
) -> Result<Bytes, Error> {
    send_as_nonmember_from(options, None, incarnation, member, body).await
}

/// Sends a request as [`send_as_nonmember`] does. A running node passes its id as `running_as`, so
/// that a simulated network applies the faults of that node's links. The receiver does not learn
/// the id.
pub(crate) async fn send_as_nonmember_from(
    options: &ClusterOptions,
    running_as: Option<NodeId>,
    incarnation: Incarnation,
    member: &str,
    body: Bytes,
) -> Result<Bytes, Error> {
    #[cfg(feature = "simulated-cluster")]
    if let Some(simulated) = &options.simulated {
        return simulated.network.send_join_request(running_as, incarnation, member, body).await;
    }
    let _ = running_as;
    let introduced =
        send_join_request(build_join_request(options, incarnation, JOIN_TIMEOUT), member, body)
            .await;
    introduced.map(|(_, answer)| answer)
}

/// Builds the credentials and connection parameters that a process uses before it has joined a
/// cluster.
pub(crate) fn build_join_request(
    options: &ClusterOptions,
    incarnation: Incarnation,
    within: Timeout,
) -> JoinRequest {
    JoinRequest {
        incarnation,
        secret: options.secret.clone(),
        tls: options.tls.clone(),
        from: options.peer.ip(),
        timing: options.timing,
        within,
    }
}

/// Retries `attempt` while the disk is full.
pub(crate) async fn retry_while_disk_full<T>(
    mut attempt: impl FnMut() -> Result<T, NodeError>,
) -> Result<T, NodeError> {
    let mut is_reported = false;
    loop {
        match attempt() {
            Err(NodeError::Store(error @ aryavarth::Error::DiskFull { .. })) => {
                if !std::mem::replace(&mut is_reported, true) {
                    tracing::warn!(%error, "disk full: the node will join when space is available");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            done => return done,
        }
    }
}

/// Writes the saved topology and the identity file of a newly admitted node.
pub(crate) fn write_membership_files(
    data_dir: &DataDir,
    incarnation: Incarnation,
    welcome: &JoinAcceptedResponse,
) -> Result<(IdentityFile, Topology), NodeError> {
    let topology = Topology::decode(&welcome.topology)?;
    let cluster = ClusterId(welcome.cluster);
    let node = NodeId(welcome.node);
    let shards = topology.shards().sharding();
    let replicas = StoreReplicaStatus::Nothing;
    let identity_file = IdentityFile {
        incarnation,
        phase: MembershipPhase::Member { cluster, node, shards, replicas },
    };
    // Write the topology before the identity file, so that a member always knows the addresses of
    // the other nodes.
    saved_topology::write(data_dir, &topology);
    identity_file.write(data_dir)?;
    tracing::info!(%cluster, %node, "joined the cluster");
    Ok((identity_file, topology))
}

/// Returns the peer addresses to send join requests to: all other known nodes, followed by the
/// configured contacts in case all nodes have moved.
pub(crate) fn rejoin_addresses(
    topology: &Topology,
    node: NodeId,
    startup_mode: &StartupMode,
) -> Vec<String> {
    let others = topology.nodes().filter(|other| other.id != node);
    let mut asked: Vec<String> = others.map(|other| other.peer.to_string()).collect();
    for contact in startup_mode.seed_addresses() {
        if !asked.contains(contact) {
            asked.push(contact.clone());
        }
    }
    asked
}
