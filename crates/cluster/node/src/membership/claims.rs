//! Asks the members of a cluster to accept this process at its peer address.
//!
//! If a process starts at a different address from the one recorded in its data directory, then
//! either the node has moved or the directory is a copy. The process cannot tell which, so it asks
//! the members before it opens the store. [`addresses`](crate::membership::addresses) explains how
//! the members decide.
//!
//! | answers | outcome |
//! |---|---|
//! | the node itself answers at its old address | the process exits |
//! | a member accepts the process | it starts |
//! | the node was removed | the process exits |
//! | members respond, but none can verify the address | it waits, and logs the command that confirms the address |
//! | no member answers | it starts, because the whole cluster may have moved |
//!
//! A final or lasting objection leaves a mark in the directory, which is removed when a member
//! accepts the process, or when the directory returns to its recorded address. A marked directory
//! waits even if no member answers. Otherwise a copy that a supervisor keeps restarting would start
//! as soon as the original cluster is unreachable for a few seconds.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use aryavarth_replication::{Identity, Incarnation, Timeout};
use aryavarth_topology::{NodeId, Topology};
use futures_util::StreamExt as _;
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::StartupMode;
use crate::error::NodeError;
use crate::files::identity_file::IdentityFile;
use crate::files::saved_topology;
use crate::membership::joining;
use crate::messages::addresses::{AddressClaim, ClaimVerdict};
use crate::messages::{PeerRequest, PeerResponse, decode, encode};
use crate::options::ClusterOptions;
use crate::timeouts::FAILURE_TIMEOUT;

/// Name of the marker file that records that the cluster has rejected this data directory at its
/// new address.
pub(crate) const UNCONFIRMED_MARKER_FILE: &str = "cluster.unconfirmed";
const MARK_TEXT: &str =
    "The cluster has not accepted this directory at its new address, so it may be a copy.\n";
/// How long a member may take to answer a claim, including its own name lookups.
const CLAIM_TIMEOUT: Timeout = Timeout::from_secs(5);
/// How long the lookup of a host name may take.
const LOOKUP_TIMEOUT: Timeout = Timeout::from_secs(2);
/// How long members must keep rejecting this node's new address before its directory is marked as
/// unconfirmed. A brief rejection is normal after a move, until the old process times out and DNS
/// returns the new address.
const LASTING_OBJECTION: Duration = Duration::from_secs(20);
/// Delay before a process whose address has not been accepted resends its claim.
const RETRY_DELAY: Duration = Duration::from_millis(500);

impl AddressClaim {
    /// Builds the address claim for a process that listens at `peer`. The claim reports a changed
    /// address if `topology` records a different one for the node.
    pub(crate) fn build_address_claim(
        identity: Identity,
        peer: SocketAddr,
        topology: Option<&Topology>,
    ) -> AddressClaim {
        let recorded = topology.and_then(|topology| topology.node(identity.node));
        AddressClaim {
            cluster: identity.cluster.0,
            node: identity.node.0,
            incarnation: identity.incarnation.0,
            peer,
            has_moved: recorded
                .is_some_and(|recorded| recorded.peer.to_string() != peer.to_string()),
        }
    }

    /// Returns a message that tells the operator which two commands can resolve an unconfirmed
    /// claim. `member_address` is the client address of a cluster member.
    pub(crate) fn operator_advice(&self, member_address: &str) -> String {
        let AddressClaim { node, peer, .. } = self;
        format!(
            "If the node has moved, run `aryavarth cluster set-address {node} {peer} --addr {member_address}`. If its \
             directory is a copy, stop the process and make a separate cluster of it with `aryavarth cluster fork`"
        )
    }
}

/// Waits until this process may act as the node recorded in its data directory. Returns immediately
/// unless the directory records a different peer address.
///
/// # Errors
/// Returns [`NodeError::Copied`] if the node is running elsewhere, and [`NodeError::Refused`] if it
/// was removed from its cluster.
pub(crate) async fn await_acceptance(
    options: &ClusterOptions,
    start: &StartupMode,
) -> Result<(), NodeError> {
    let data_dir = &options.data_dir;
    let identity = IdentityFile::read(data_dir)?.and_then(|file| file.identity());
    let Some((identity, topology)) = identity.zip(saved_topology::read(data_dir)) else {
        return Ok(());
    };
    let claim = AddressClaim::build_address_claim(identity, options.peer, Some(&topology));
    let is_marked = || Ok::<_, NodeError>(data_dir.read(UNCONFIRMED_MARKER_FILE)?.is_some());
    if !claim.has_moved {
        return if is_marked()? { data_dir.remove(UNCONFIRMED_MARKER_FILE) } else { Ok(()) };
    }
    let node = identity.node;
    let old_address = topology.node(node).map(|it| it.peer.to_string()).unwrap_or_default();
    let begun = Instant::now();
    let mut logged = BTreeSet::new();
    loop {
        let others = topology.nodes().filter(|other| other.id != node);
        let mut targets: BTreeSet<String> = others.map(|other| other.peer.to_string()).collect();
        let contacts =
            join_all(start.seed_addresses().iter().map(|name| resolve(options, name))).await;
        targets.extend(contacts.iter().flatten().map(SocketAddr::to_string));
        // Use a shorter timeout for the old address, which often drops packets after a node has
        // moved.
        let timeout = options.timing.scale(FAILURE_TIMEOUT);
        let ask_original =
            tokio::time::timeout(timeout, submit_claim(options, None, claim, &old_address));
        let (from_old_address, from_others) =
            join(ask_original, broadcast_claim(options, claim, &targets)).await;
        let verdict = match from_old_address.ok().flatten() {
            // If the original node answers that this process is a duplicate, that verdict wins even
            // if another member accepted the claim. That member may also be running on a copied
            // data directory.
            duplicate @ Some(ClaimVerdict::Duplicate { .. }) => duplicate,
            from_old_address => from_others.or(from_old_address),
        };
        let deserves_mark = match verdict {
            None | Some(ClaimVerdict::Accepted(_)) => false,
            Some(ClaimVerdict::Unconfirmed { .. }) => begun.elapsed() >= LASTING_OBJECTION,
            Some(ClaimVerdict::Duplicate { .. } | ClaimVerdict::Removed(_)) => true,
        };
        if deserves_mark
            && !is_marked()?
            && let Err(error) = data_dir.replace(UNCONFIRMED_MARKER_FILE, MARK_TEXT.as_bytes())
        {
            tracing::warn!(%error, "failed to write {UNCONFIRMED_MARKER_FILE}");
        }
        let reason = match verdict {
            Some(ClaimVerdict::Accepted(_)) => return data_dir.remove(UNCONFIRMED_MARKER_FILE),
            Some(ClaimVerdict::Removed(why)) => return Err(NodeError::Refused(why)),
            Some(ClaimVerdict::Duplicate { running_at }) => {
                let directory = data_dir.directory().to_owned();
                return Err(NodeError::Copied { node, running_at, directory });
            }
            Some(ClaimVerdict::Unconfirmed { member, .. }) => {
                format!(
                    "the cluster has not confirmed the new address. {}",
                    claim.operator_advice(&member)
                )
            }
            None if is_marked()? => format!(
                "no member answers, and the cluster has not accepted this directory before. If it is a copy, stop \
                 the process and make a separate cluster of it with `aryavarth cluster fork`. If all nodes have \
                 moved, delete {}",
                data_dir.directory().join(UNCONFIRMED_MARKER_FILE).display()
            ),
            None => {
                tracing::warn!(
                    "node {node} is starting at the new address {}. No member is responding, so \
                     the whole cluster is assumed to have moved",
                    options.peer
                );
                return Ok(());
            }
        };
        if logged.insert(reason.clone()) {
            tracing::warn!("node {node} is waiting at {}: {reason}", options.peer);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Sends an address claim to all addresses concurrently, and returns as soon as a member accepts
/// it. Otherwise waits for all members, so that each can report the claim, and returns the most
/// conclusive rejection. Among equally conclusive rejections, the one from the lowest address is
/// chosen, so that the advice in the log does not change between attempts.
async fn broadcast_claim(
    options: &ClusterOptions,
    claim: AddressClaim,
    addresses: &BTreeSet<String>,
) -> Option<ClaimVerdict> {
    let ask_one =
        |address| async move { (address, submit_claim(options, None, claim, address).await) };
    let mut answers: FuturesUnordered<_> =
        addresses.iter().map(String::as_str).map(ask_one).collect();
    let mut objections = Vec::new();
    while let Some((address, verdict)) = answers.next().await {
        match verdict {
            Some(accepted @ ClaimVerdict::Accepted(_)) => return Some(accepted),
            Some(objection) => objections.push((address, objection)),
            None => {}
        }
    }
    let is_open = |objection: &ClaimVerdict| matches!(objection, ClaimVerdict::Unconfirmed { .. });
    let first = objections.into_iter().min_by_key(|(address, it)| (is_open(it), *address));
    first.map(|(_, objection)| objection)
}

/// Sends an address claim to the process at `address`. Returns `None` unless a member of the same
/// cluster answers. If that member has a different address on record for this node, the claim is
/// also sent to that address. Only an answer from there can prove that two processes claim to be
/// the same node.
///
/// `running_as` is the id of this node if it has started.
pub(crate) async fn submit_claim(
    options: &ClusterOptions,
    running_as: Option<NodeId>,
    claim: AddressClaim,
    address: &str,
) -> Option<ClaimVerdict> {
    let verdict = send(options, running_as, claim, address).await?;
    if let ClaimVerdict::Unconfirmed { registered: Some(registered), .. } = &verdict
        && let duplicate @ Some(ClaimVerdict::Duplicate { .. }) =
            send(options, running_as, claim, registered).await
    {
        return duplicate;
    }
    Some(verdict)
}

async fn send(
    options: &ClusterOptions,
    running_as: Option<NodeId>,
    claim: AddressClaim,
    address: &str,
) -> Option<ClaimVerdict> {
    if address == claim.peer.to_string() {
        return None;
    }
    let request = encode(&PeerRequest::Claim(claim));
    let sent = joining::send_as_nonmember_from(
        options,
        running_as,
        Incarnation(claim.incarnation),
        address,
        request,
    );
    let answer =
        tokio::time::timeout(options.timing.scale(CLAIM_TIMEOUT), sent).await.ok()?.ok()?;
    match decode(&answer)? {
        // Ignore the verdict if the reported duplicate is this process itself. A proxy or a service
        // in the `join` setting may lead back here.
        PeerResponse::Verdict(ClaimVerdict::Duplicate { running_at })
            if running_at == claim.peer.to_string() =>
        {
            None
        }
        PeerResponse::Verdict(verdict) => Some(verdict),
        _ => None,
    }
}

/// Resolves a `host:port` name, returning an empty list if the lookup fails. A name may have
/// several addresses, as a headless Kubernetes service does.
pub(crate) async fn resolve(options: &ClusterOptions, name: &str) -> Vec<SocketAddr> {
    #[cfg(feature = "simulated-cluster")]
    if options.simulated.is_some() {
        return name.parse().into_iter().collect();
    }
    let lookup = tokio::net::lookup_host(name);
    match tokio::time::timeout(options.timing.scale(LOOKUP_TIMEOUT), lookup).await {
        Ok(Ok(addresses)) => addresses.collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}
