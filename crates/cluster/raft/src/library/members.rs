//! Converts configurations for raft-rs. Our log stores complete configurations, whereas raft-rs
//! expects incremental changes.

use std::collections::BTreeSet;

use aryavarth_topology::NodeId;
use raft_rs::INVALID_ID;
use raft_rs::eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
use raft_rs::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeV2, ConfState};

use crate::membership::Membership;

fn learners(members: &Membership) -> impl Iterator<Item = NodeId> {
    members.addresses().keys().copied().filter(|node| !members.is_voter(*node))
}

pub(super) fn to_conf_state(members: &Membership) -> ConfState {
    let ids = |set: Option<&BTreeSet<NodeId>>| set.into_iter().flatten().map(|it| it.0).collect();
    let mut newest_first = members.voter_sets().iter().rev();
    ConfState {
        voters: ids(newest_first.next()),
        voters_outgoing: ids(newest_first.next()),
        learners: learners(members).map(|node| node.0).collect(),
        ..ConfState::default()
    }
}

pub(super) fn conf_state_matches(mut conf_state: ConfState, members: &Membership) -> bool {
    for ids in [&mut conf_state.voters, &mut conf_state.voters_outgoing, &mut conf_state.learners] {
        ids.sort_unstable();
    }
    conf_state == to_conf_state(members)
}

/// Returns the raft-rs change that turns `old` into `new`, assuming that they are one
/// [step](Membership::with_change) apart.
pub(super) fn conf_change_between(old: &Membership, new: &Membership) -> ConfChangeV2 {
    let mut change = ConfChangeV2::default();
    let mut push = |change_type, NodeId(node_id)| {
        change.changes.push(ConfChangeSingle { change_type, node_id, ..Default::default() });
    };
    match (old.incoming_voters(), new.incoming_voters()) {
        // An empty change tells raft-rs to leave joint consensus.
        (Some(_), _) => {}
        (None, Some(goal)) => {
            goal.iter().for_each(|node| push(AddNode, *node));
            old.voters().filter(|it| !goal.contains(it)).for_each(|node| push(RemoveNode, node));
            change.transition = ConfChangeTransition::Explicit;
        }
        (None, None) => {
            let added = learners(new).find(|node| !old.addresses().contains_key(node));
            match learners(old).find(|node| !new.addresses().contains_key(node)) {
                Some(removed) => push(RemoveNode, removed),
                // No learner was removed. If none was added either, use `INVALID_ID`, which makes
                // the change a no-op.
                None => push(AddLearnerNode, added.unwrap_or(NodeId(INVALID_ID))),
            }
        }
    }
    change
}
