//! Keeps a node without a cluster waiting until a member admits it, or until an operator tells it
//! to bootstrap a cluster.
//!
//! ```text
//!  send join requests to the listed nodes ─ admitted ─▶ join the cluster
//!     │ CLUSTER INIT               ▲ rejected
//!     └─▶ announce the intent ─▶ query all listed nodes ─ all are merely waiting ─▶ bootstrap
//! ```
//!
//! # Invariant
//! Among the nodes that share a `join` list, at most one bootstraps a cluster. A node announces its
//! intent before it queries the others, and never again reports that it is merely waiting unless
//! its attempt was rejected. If two nodes try concurrently, the one that announces later therefore
//! finds that the other is bootstrapping, already has a cluster, or does not respond.
//!
//! The identity file is the commit point. A crash before it is written leaves no cluster behind,
//! and after it is written the node no longer waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{Timeout, send_join_request};
use aryavarth_topology::{Incarnation, ReplicationFactor, Sharding};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::membership::joining::{self, JoinContacts};
use crate::messages::{
    JoinAcceptedResponse, PeerRequest, PeerResponse, WaitingNode, decode, encode,
};
use crate::options::ClusterOptions;
use crate::tasks::spawn;

/// How long to wait for a node in the `join` list to respond, or for a competing bootstrap attempt
/// to be withdrawn.
const TIMEOUT: Timeout = Timeout::from_secs(4);
/// Delay between checks of whether a competing node has withdrawn its bootstrap attempt.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// An operator's `CLUSTER INIT` request to bootstrap a cluster.
pub(crate) struct InitRequest {
    pub shards: Sharding,
    pub factor: ReplicationFactor,
    pub outcome: oneshot::Sender<Result<(), NodeError>>,
}

pub(crate) enum MembershipWaitOutcome {
    Admitted(JoinAcceptedResponse),
    MayFound(InitRequest),
}

/// The task that runs on a node until it has joined a cluster or is allowed to bootstrap one.
pub(crate) struct MembershipWaiter<'n> {
    options: &'n ClusterOptions,
    contacts: &'n JoinContacts,
    /// The bootstrap state that this node reports to other waiting nodes.
    state: Arc<Mutex<WaitingNode>>,
}

impl<'n> MembershipWaiter<'n> {
    pub(crate) fn new(
        options: &'n ClusterOptions,
        contacts: &'n JoinContacts,
        state: WaitingNode,
    ) -> MembershipWaiter<'n> {
        MembershipWaiter { options, contacts, state: Arc::new(Mutex::new(state)) }
    }

    /// Waits until this node is admitted or may bootstrap a cluster. The probe listener is stopped
    /// before returning, so that the node can bind the peer address.
    ///
    /// # Errors
    /// Fails if a cluster rejects the node permanently.
    pub(crate) async fn run(
        self,
        mut requests: mpsc::Receiver<InitRequest>,
    ) -> Result<MembershipWaitOutcome, NodeError> {
        let WaitingNode { incarnation, has_keys, .. } = *self.state.lock();
        let incarnation = Incarnation(incarnation);
        let state = Arc::clone(&self.state);
        let report = move || Some(state.lock().clone());
        let listener = joining::listen(self.options, incarnation, report).await;
        let listens = listener.is_some();
        let end = {
            let admitted = async {
                if has_keys {
                    // A node that already stores keys never asks to join, because the cluster's
                    // data would replace them.
                    std::future::pending::<()>().await;
                }
                joining::retry_until_admitted(
                    self.options,
                    (incarnation, None),
                    self.contacts,
                    listens,
                )
                .await
            };
            let mut admitted = std::pin::pin!(admitted);
            loop {
                let request = tokio::select! {
                    biased;
                    welcome = &mut admitted => break welcome.map(MembershipWaitOutcome::Admitted),
                    Some(request) = requests.recv() => request,
                };
                self.state.lock().is_founding = true;
                let Err(refusal) = self.check_listed_nodes().await else {
                    break Ok(MembershipWaitOutcome::MayFound(request));
                };
                self.state.lock().is_founding = false;
                tracing::warn!(%refusal, "cluster bootstrap rejected");
                // The operator's client may have disconnected, so a send error is ignored.
                let _ = request.outcome.send(Err(refusal));
            }
        };
        if let Some(listener) = listener {
            listener.stop().await;
        }
        end
    }

    /// Checks that this node may bootstrap the cluster. If two nodes try concurrently, the one with
    /// the higher incarnation number withdraws, and the other waits for it to do so.
    async fn check_listed_nodes(&self) -> Result<(), NodeError> {
        let own = self.state.lock().clone();
        let deadline = Instant::now() + self.options.timing.scale(TIMEOUT);
        loop {
            let answers = self.ask_listed_nodes(&own).await;
            let Some((address, rival)) = first_rival(&own, &answers)? else { return Ok(()) };
            if rival.incarnation < own.incarnation || Instant::now() >= deadline {
                return Err(NodeError::Refused(format!(
                    "{address} is founding the cluster at this moment, and this node will join it"
                )));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Queries the state of every node in the `join` list. That includes this node, because only
    /// the response reveals which address is its own.
    async fn ask_listed_nodes(&self, own: &WaitingNode) -> BTreeMap<String, Answer> {
        let ask = |address: &String| {
            let from =
                joining::build_join_request(self.options, Incarnation(own.incarnation), TIMEOUT);
            let address = address.clone();
            spawn(async move {
                match send_join_request(from, &address, encode(&PeerRequest::Waiting)).await {
                    Ok((_, body)) => match decode(&body) {
                        Some(PeerResponse::Waiting(node)) => Answer::Waiting(node),
                        _ => Answer::HasCluster,
                    },
                    Err(error) => Answer::Failed(error.to_string()),
                }
            })
        };
        let asking: Vec<_> = own.listed.iter().map(|address| (address, ask(address))).collect();
        let mut answers = BTreeMap::new();
        for (address, answer) in asking {
            let answer = answer.await.unwrap_or_else(|error| Answer::Failed(error.to_string()));
            answers.insert(address.clone(), answer);
        }
        answers
    }
}

enum Answer {
    Waiting(WaitingNode),
    HasCluster,
    Failed(String),
}

/// Looks for other nodes that are also trying to bootstrap a cluster. If there are any, returns the
/// address and state of the one with the lowest incarnation number.
///
/// # Errors
/// Fails if this node (`own`) must not bootstrap a cluster, regardless of whether another node is
/// trying to.
fn first_rival<'a>(
    own: &WaitingNode,
    answers: &'a BTreeMap<String, Answer>,
) -> Result<Option<(&'a str, &'a WaitingNode)>, NodeError> {
    let refuse = |why: String| Err(NodeError::Refused(why));
    if let Some((address, _)) = answers.iter().find(|(_, it)| matches!(it, Answer::HasCluster)) {
        return refuse(format!("{address} belongs to a cluster already: no second one is founded"));
    }
    let mut others = Vec::new();
    let mut incarnations = BTreeSet::new();
    for (address, answer) in answers {
        let node = match answer {
            Answer::Waiting(node) => node,
            Answer::Failed(error) => {
                return Err(NodeError::Later(format!(
                    "every node of `join` must confirm that it has no cluster, and {address} did not \
                     ({error})"
                )));
            }
            Answer::HasCluster => continue,
        };
        if node.listed != own.listed {
            return refuse(format!("{address} has another `join`: give all nodes the same list"));
        }
        if !incarnations.insert(node.incarnation) {
            return refuse(format!(
                "{address} is the same node as another address of `join`, or has a copy of its \
                 directory: list each node once"
            ));
        }
        if node.incarnation != own.incarnation {
            others.push((address.as_str(), node));
        }
    }
    if !incarnations.contains(&own.incarnation) {
        return refuse("`join` does not list this node: list all nodes".to_owned());
    }
    match others.iter().find(|(_, node)| node.has_keys) {
        Some((address, _)) if own.has_keys => refuse(format!(
            "this node and {address} both have keys, and only the node that founds a cluster keeps \
             them: give one of the two an empty directory"
        )),
        Some((address, node)) => refuse(format!(
            "{address} has keys, and only the node that founds a cluster keeps them: run \
             `aryavarth cluster init --addr {}`",
            node.client
        )),
        None => {
            let rivals = others.into_iter().filter(|(_, node)| node.is_founding);
            Ok(rivals.min_by_key(|(_, node)| node.incarnation))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(incarnation: u64) -> WaitingNode {
        WaitingNode {
            incarnation,
            client: format!("client-{incarnation}"),
            listed: ["a", "b", "c"].map(str::to_owned).into(),
            has_keys: false,
            is_founding: false,
        }
    }

    /// Returns whether the node at address "b" decides to bootstrap the cluster, as text. `third`
    /// is the response that it receives from the node at address "c".
    fn decide(own: &WaitingNode, third: Answer) -> String {
        let founding = WaitingNode { is_founding: true, ..node(2) };
        let answers = [Answer::Waiting(node(1)), Answer::Waiting(founding), third];
        let answers = own.listed.iter().cloned().zip(answers).collect();
        match first_rival(own, &answers) {
            Ok(None) => "founds".to_owned(),
            Ok(Some((address, _))) => format!("rival {address}"),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_node_bootstraps_only_if_all_others_wait_with_the_same_list_and_without_keys() {
        let with_keys = |incarnation| WaitingNode { has_keys: true, ..node(incarnation) };
        let waiting = Answer::Waiting;
        for (own, third, expected) in [
            (node(2), waiting(node(3)), "founds"),
            (with_keys(2), waiting(node(3)), "founds"),
            (node(2), waiting(WaitingNode { is_founding: true, ..node(3) }), "rival c"),
            (node(2), Answer::HasCluster, "c belongs to a cluster"),
            (node(2), Answer::Failed("timeout".into()), "every node of `join` must"),
            (node(2), waiting(WaitingNode { listed: [].into(), ..node(3) }), "c has another"),
            (node(2), waiting(node(2)), "c is the same node"),
            (node(4), waiting(node(3)), "`join` does not list"),
            (node(2), waiting(with_keys(3)), "c has keys"),
            (with_keys(2), waiting(with_keys(3)), "this node and c both"),
        ] {
            let decided = decide(&own, third);
            assert!(decided.starts_with(expected), "{expected}: {decided}");
        }
    }
}
