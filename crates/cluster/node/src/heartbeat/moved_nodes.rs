//! Reconnects a running node with the other members after addresses have changed.
//!
//! Members accept each other only at known addresses, so ordinary requests cannot get through when
//! either side has moved. While that may be the case, this node sends its
//! [claim](crate::membership::addresses) to the entries of its `join` setting, and to the voters that
//! do not accept it yet. A member that is found through `join` reports where the other nodes are.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth_topology::NodeId;
use parking_lot::Mutex;

use crate::error::NodeError;
use crate::heartbeat::receiver;
use crate::heartbeat::service::HeartbeatService;
use crate::membership::claims;
use crate::messages::addresses::Verdict;
use crate::messages::{PeerRequest, PeerResponse};
use crate::tasks::spawn;
use crate::timeouts::PROMPT_TIMEOUT;

/// A process to which this node sends its claim.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    /// An entry of the `join` setting, which may be a name with several addresses.
    Contact(String),
    /// The address of a member that has refused a heartbeat because of the address of this node.
    Member(String),
}

/// Sends the claims of a running node, and acts on the verdicts.
pub(crate) struct MovedNodeFinder {
    service: Arc<HeartbeatService>,
    /// The peer addresses that the operator gave at the start.
    contacts: Arc<[String]>,
    /// Targets that have not answered their last claim yet.
    under_way: Mutex<BTreeSet<Target>>,
    /// The addresses of the processes whose objection has been logged.
    logged: Mutex<BTreeSet<String>>,
}

impl MovedNodeFinder {
    pub(crate) fn new(
        service: &Arc<HeartbeatService>,
        contacts: &Arc<[String]>,
    ) -> MovedNodeFinder {
        MovedNodeFinder {
            service: Arc::clone(service),
            contacts: Arc::clone(contacts),
            under_way: Mutex::default(),
            logged: Mutex::default(),
        }
    }

    /// Looks for the other nodes at the entries of `join`, if no voter answers or if the topology
    /// does not have the address of this node yet. Returns at once.
    pub(crate) fn search_if_needed(self: &Arc<Self>) {
        if self.service.knowledge.misses_voters() || self.service.addresses.own_claim().has_moved {
            self.contacts.iter().for_each(|contact| self.start(Target::Contact(contact.clone())));
        }
    }

    /// Asks a member that has refused the address of this node to reconsider. Returns at once.
    pub(crate) fn appeal_to(self: &Arc<Self>, member: NodeId) {
        if let Some(address) = self.service.node.roster().address(member) {
            self.start(Target::Member(address));
        }
    }

    fn start(self: &Arc<Self>, target: Target) {
        if !self.under_way.lock().insert(target.clone()) {
            return;
        }
        let finder = Arc::clone(self);
        spawn(async move {
            match &target {
                Target::Contact(name) => finder.ask_contact(name).await,
                Target::Member(address) => _ = finder.claim_at(address).await,
            }
            finder.under_way.lock().remove(&target);
        });
    }

    async fn ask_contact(&self, name: &str) {
        let service = &self.service;
        for address in claims::resolve(&service.context.options, name).await {
            if let Some(Verdict::Accepted(member)) = self.claim_at(&address.to_string()).await
                && service.addresses.accept_contact(member)
                && let member = NodeId(member.node)
                && let Ok(PeerResponse::News(news)) =
                    service.peers.ask(member, &PeerRequest::Overview, PROMPT_TIMEOUT).await
            {
                receiver::apply_news(service, member, *news);
            }
        }
    }

    /// Sends the claim of this node, and reports an objection to the operator.
    async fn claim_at(&self, address: &str) -> Option<Verdict> {
        let context = &self.service.context;
        let node = self.service.knowledge.id();
        let claim = self.service.addresses.own_claim();
        let verdict = claims::ask(&context.options, Some(node), claim, address).await?;
        match &verdict {
            Verdict::Accepted(_) => {}
            // A node that its cluster accepts stays, because the other process may be the copy.
            Verdict::Duplicate { running_at } if self.service.knowledge.misses_voters() => {
                let running_at = running_at.clone();
                let directory = context.options.data_dir.directory().to_owned();
                context.host.shutdown(NodeError::Copied { node, running_at, directory });
            }
            Verdict::Duplicate { running_at } => self.warn_once(
                running_at,
                &format!(
                    "another process runs as node {node} at {running_at}, so one of the two directories is a \
                     copy. Stop the copy, and make a separate cluster of it with `aryavarth cluster fork`"
                ),
            ),
            Verdict::Removed(why) => self.warn_once(address, why),
            Verdict::Unconfirmed { member, .. } => self.warn_once(
                member,
                &format!(
                    "the member at {member} does not accept node {node} at {}. {}",
                    claim.peer,
                    claim.advice(member)
                ),
            ),
        }
        Some(verdict)
    }

    fn warn_once(&self, about: &str, text: &str) {
        if self.logged.lock().insert(about.to_owned()) {
            tracing::warn!("{text}");
        }
    }
}
