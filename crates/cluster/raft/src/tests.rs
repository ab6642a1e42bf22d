//! Step-by-step tests of cases that the randomized tests rarely reach.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryId, Term};
use aryavarth_topology::NodeId;

use crate::{
    ElectionKind, Error, Log, Membership, MembershipChange, Output, Payload, PersistedState, Raft,
    RaftLogEntry, Request, RequestBody, RequestTicket, Response, Role, StepDownReason, Time,
    Timeouts, Vote, VoteChoice,
};

const LEASE: Duration = Duration::from_millis(100);

/// Returns node 1 of a three-node group. Its log contains committed entries up to term 1, index 5,
/// none of which is purged.
fn member() -> Raft<()> {
    let mut raft = restarted(VoteChoice::Open);
    raft.set_time(Time(LEASE));
    raft
}

/// Returns node 1 of a three-node group immediately after startup, with `choice` as its stored vote
/// in term 1.
fn restarted(choice: VoteChoice) -> Raft<()> {
    let voters = [1, 2, 3].map(|node| (NodeId(node), String::new()));
    let members = Arc::new(Membership::from_voters(&voters).unwrap());
    let first = EntryId::new(0, 0);
    let last = EntryId::new(1, 5);
    let mut log = Log::new(None, Some((first, members)));
    log.extend_to(first);
    log.extend_to(last);
    let vote = Vote { term: Term(1), choice };
    let stored = PersistedState {
        vote,
        leader_lease: LEASE,
        log,
        committed: Some(last),
        applied: Some(last),
    };
    let timeouts = Timeouts { lease: LEASE, election: LEASE / 2..LEASE, turn: None };
    let mut raft = Raft::new(NodeId(1), timeouts, stored, Time::default(), 0);
    raft.mark_synced(raft.write_count());
    raft
}

/// Syncs all writes, and returns the handles needed to respond to the outgoing requests. Append
/// requests are not included.
fn requests(raft: &mut Raft<()>) -> Vec<RequestTicket> {
    raft.mark_synced(raft.write_count());
    let ticket = |output| if let Output::Send(it) = output { Some(it.ticket) } else { None };
    raft.drain_outputs().filter_map(ticket).collect()
}

fn accept_all(raft: &mut Raft<()>) {
    requests(raft).into_iter().for_each(|ticket| raft.handle_response(ticket, Response::Accepted));
}

/// Returns a newly elected leader of term 2 that has not yet heard back from any follower.
fn leader() -> Raft<()> {
    let mut raft = restarted(VoteChoice::Leader(NodeId(1)));
    raft.campaign();
    accept_all(&mut raft);
    accept_all(&mut raft);
    assert_eq!((raft.role(), raft.term()), (Role::Leader, Term(2)));
    raft
}

/// Ticks twice per lease period, from time zero until the given number of lease periods has passed.
fn wait(raft: &mut Raft<()>, leases: u32) {
    for tick in 0..=2 * leases {
        raft.set_time(Time(LEASE * tick / 2));
        raft.tick();
    }
}

/// Sends the leader's next entry, simulates an acknowledgment from node 2, and marks the entry as
/// applied.
fn commit(raft: &mut Raft<()>, id: EntryId) {
    raft.mark_synced(raft.write_count());
    let delivery = raft.replication_tasks().next().unwrap();
    let sent =
        raft.send_entries(&delivery, vec![RaftLogEntry { id, payload: Payload::NoOp }]).unwrap();
    raft.handle_response(sent.ticket, Response::Accepted);
    raft.mark_applied(id.index);
}

fn commit_blank(raft: &mut Raft<()>) {
    commit(raft, EntryId::new(2, 6));
}

#[test]
fn a_restarted_follower_keeps_its_promise() {
    let mut raft = restarted(VoteChoice::Leader(NodeId(2)));
    let mut ask = |candidate, now| {
        raft.set_time(Time(now));
        let body = RequestBody::Vote {
            ballot: ElectionKind::PreVote,
            last: Some(EntryId::new(1, 5)),
            committed: None,
        };
        raft.receive(Request { from: NodeId(candidate), term: Term(2), lease: LEASE, body }).answer
    };
    assert_eq!(ask(3, LEASE / 2), Response::Refused);
    assert_eq!(ask(2, LEASE / 2), Response::Accepted, "the leader itself may campaign again");
    assert_eq!(ask(3, LEASE), Response::Accepted);
}

/// Returns the response to a vote request from a candidate for term 2 that has an identical log.
fn ask(raft: &mut Raft<()>, candidate: u64, ballot: ElectionKind) -> Response {
    let body = RequestBody::Vote { ballot, last: Some(EntryId::new(1, 5)), committed: None };
    raft.receive(Request { from: NodeId(candidate), term: Term(2), lease: LEASE, body }).answer
}

/// A restarted node must not vote for one lease period, because it may have granted a lease to the
/// previous leader just before it learned of the current term and restarted.
#[test]
fn a_node_that_starts_without_a_leader_votes_for_no_node_during_one_lease() {
    for choice in [VoteChoice::Open, VoteChoice::Candidate(NodeId(3))] {
        let mut raft = restarted(choice);
        raft.set_time(Time(LEASE * 99 / 100));
        assert_eq!(ask(&mut raft, 3, ElectionKind::PreVote), Response::Refused);
        assert_eq!(ask(&mut raft, 3, ElectionKind::Vote), Response::Refused);
        raft.campaign();
        assert_eq!(requests(&mut raft), []);
        raft.set_time(Time(LEASE));
        assert_eq!(ask(&mut raft, 3, ElectionKind::Vote), Response::Accepted);
    }
}

#[test]
fn the_lower_id_wins_if_pre_votes_cross() {
    let mut raft = member();
    raft.campaign();
    assert_eq!(ask(&mut raft, 2, ElectionKind::PreVote), Response::Refused);
    let to_rival = requests(&mut raft).into_iter().find(|it| it.to == NodeId(2)).unwrap();
    raft.handle_response(to_rival, Response::Refused);
    assert_eq!(ask(&mut raft, 2, ElectionKind::PreVote), Response::Accepted);
    raft.set_time(Time(LEASE * 5 / 4));
    assert_eq!(
        ask(&mut raft, 3, ElectionKind::PreVote),
        Response::Accepted,
        "the request was lost"
    );
}

/// A re-added learner may start with an empty replica, so its old acknowledgements are invalid.
#[test]
fn earlier_answers_do_not_count_for_a_learner_that_was_added_again() {
    let mut raft = leader();
    commit_blank(&mut raft);
    let learner = NodeId(4);
    let add = MembershipChange::AddLearner(learner, String::new());
    let added = raft.change_members(&add).unwrap();
    commit(&mut raft, added);
    let probe = raft.replication_tasks().last().unwrap();
    let entries = vec![RaftLogEntry { id: added, payload: Payload::NoOp }];
    let early = raft.send_entries(&probe, entries).unwrap().ticket;
    assert_eq!(early.to, learner);
    raft.change_members(&add).unwrap();
    raft.handle_response(early, Response::Accepted);
    assert_eq!(raft.last_matched_entry(learner), None);
}

#[test]
fn members_change_only_after_the_leader_has_committed_an_entry() {
    let mut raft = leader();
    let change = MembershipChange::AddLearner(NodeId(4), String::new());
    assert!(matches!(raft.change_members(&change), Err(Error::Change(_))));
    commit_blank(&mut raft);
    assert_eq!(raft.change_members(&change), Ok(EntryId::new(2, 7)));
}

#[test]
fn a_leader_waits_longer_for_the_first_answer_than_for_later_ones() {
    let role_after = |mut raft: Raft<()>, leases| {
        wait(&mut raft, leases);
        raft.role()
    };
    assert_eq!(role_after(leader(), 7), Role::Leader);
    assert_eq!(role_after(leader(), 9), Role::Follower);
    let mut answered = leader();
    answered.heartbeat();
    accept_all(&mut answered);
    assert_eq!(role_after(answered, 3), Role::Follower);
}

#[test]
fn a_leader_that_was_stalled_keeps_its_term_and_has_no_lease() {
    let mut raft = leader();
    raft.heartbeat();
    accept_all(&mut raft);
    let later = Time(LEASE * 20);
    raft.set_time(later);
    raft.tick();
    assert_eq!(raft.role(), Role::Leader);
    assert!(raft.lease_expiry() < Some(later));
}

#[test]
fn a_committed_entry_is_never_replaced() {
    let mut raft = member();
    let entries = vec![RaftLogEntry { id: EntryId::new(3, 4), payload: Payload::NoOp }];
    let body = RequestBody::Append { previous: Some(EntryId::new(1, 3)), entries, committed: None };
    let reply = raft.receive(Request { from: NodeId(2), term: Term(3), lease: LEASE, body });
    assert_eq!(reply.answer, Response::Contradiction(EntryId::new(1, 4)));
    assert_eq!(raft.log().last(), Some(EntryId::new(1, 5)));
}

#[test]
fn a_heartbeat_does_not_wait_for_the_sync_of_entries() {
    let mut raft = member();
    let request = |body| Request { from: NodeId(2), term: Term(1), lease: LEASE, body };
    let heartbeat = || request(RequestBody::Heartbeat { matched: None, committed: None });
    let first = raft.receive(heartbeat());
    assert!(!raft.is_synced(first.after), "the promise to a new leader must be durable");
    raft.mark_synced(raft.write_count());
    let entries = vec![RaftLogEntry { id: EntryId::new(1, 6), payload: Payload::NoOp }];
    let previous = Some(EntryId::new(1, 5));
    let stored = raft.receive(request(RequestBody::Append { previous, entries, committed: None }));
    let second = raft.receive(heartbeat());
    assert!(!raft.is_synced(stored.after) && raft.is_synced(second.after));
}

#[test]
fn a_follower_that_has_lost_entries_says_so() {
    let lost = Some(EntryId::new(1, 9));
    let body = RequestBody::Heartbeat { matched: lost, committed: lost };
    let reply = member().receive(Request { from: NodeId(2), term: Term(1), lease: LEASE, body });
    assert_eq!(reply.answer, Response::Mismatch { retry_after: None });
}

#[test]
fn entries_are_sent_again_only_after_their_request_has_failed() {
    let mut raft = leader();
    let delivery = raft.replication_tasks().next().unwrap();
    let blank = RaftLogEntry { id: EntryId::new(2, 6), payload: Payload::NoOp };
    let sent = raft.send_entries(&delivery, vec![blank]).unwrap();
    let is_due_after_heartbeat = |raft: &mut Raft<()>| {
        raft.heartbeat();
        accept_all(raft);
        raft.is_replication_task_needed(&delivery)
    };
    assert!(!is_due_after_heartbeat(&mut raft));
    raft.handle_response(sent.ticket, Response::Refused);
    assert!(is_due_after_heartbeat(&mut raft));
}

/// Arbitrary messages must be handled safely, although raft-rs panics on many that a correct peer
/// would never send.
#[test]
fn no_request_or_answer_causes_a_panic() {
    for seed in 0..20_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut raft = if random.bool() { leader() } else { member() };
        for _ in 0..8 {
            let mut number = || [0, 1, 2, 3, 5, 6, 7, u64::MAX][random.usize(..8)];
            let from = NodeId(number());
            let term = Term(number());
            let [id, committed] =
                [(); 2].map(|()| Some(EntryId::new(number(), number())).filter(|_| number() > 0));
            raft.campaign();
            raft.heartbeat();
            let mut tickets = requests(&mut raft);
            let delivery = raft.replication_tasks().next();
            tickets
                .extend(delivery.and_then(|it| Some(raft.send_entries(&it, Vec::new())?.ticket)));
            let answers = [
                Response::Accepted,
                Response::Outdated(term),
                Response::VoteDenied { committed },
                Response::Mismatch { retry_after: id },
                id.map_or(Response::Refused, Response::Installed),
            ];
            tickets.into_iter().for_each(|it| raft.handle_response(it, answers[random.usize(..5)]));
            // Generate only entries whose terms and indexes are in a valid order, because in
            // production the caller validates their order.
            let next = id.filter(|id| id.term <= term).and_then(|id| id.index.0.checked_add(1));
            let entry =
                |index| RaftLogEntry { id: EntryId::new(term.0, index), payload: Payload::NoOp };
            let ballot = [ElectionKind::PreVote, ElectionKind::Vote, ElectionKind::Transfer]
                [random.usize(..3)];
            let bodies = [
                RequestBody::Vote { ballot, last: id, committed },
                RequestBody::Append {
                    previous: id,
                    entries: Vec::from_iter(next.map(entry)),
                    committed,
                },
                RequestBody::Heartbeat { matched: id, committed },
                RequestBody::TakeOver,
            ];
            raft.receive(Request {
                from,
                term,
                lease: LEASE,
                body: random.choice(bodies).unwrap(),
            });
            if let Some(base) = committed.filter(|_| random.u8(..4) == 0)
                && raft.begin_snapshot_install(from, term, base) == Ok(true)
            {
                assert!(Some(base.index) > raft.last_committed().map(|it| it.index));
                raft.mark_synced(raft.write_count());
                raft.finish_snapshot_install(base, Membership::clone(raft.members()));
            }
        }
    }
}

/// Simulates ten lease periods in which only `follower` responds to heartbeats. Returns the reason
/// if the leader steps down.
fn obstacle_with(mut raft: Raft<()>, follower: NodeId) -> Option<StepDownReason> {
    for tick in 0..20 {
        raft.set_time(Time(LEASE * tick / 2));
        raft.tick();
        raft.heartbeat();
        for output in raft.drain_outputs().collect::<Vec<_>>() {
            match output {
                Output::SteppedDown(obstacle) => return Some(obstacle),
                Output::Send(it) if it.ticket.to == follower => {
                    raft.handle_response(it.ticket, Response::Accepted)
                }
                _ => {}
            }
        }
    }
    None
}

#[test]
fn a_write_waits_for_a_slow_follower_but_not_for_a_snapshot_or_a_stalled_disk() {
    let with_write = || {
        let mut raft = leader();
        commit_blank(&mut raft);
        raft.purge(EntryId::new(2, 6).index);
        raft.propose(()).unwrap();
        raft
    };
    assert_eq!(obstacle_with(with_write(), NodeId(2)), None);
    assert_eq!(obstacle_with(with_write(), NodeId(3)), Some(StepDownReason::AwaitsSnapshot));
    let mut raft = with_write();
    let delivery = raft.replication_tasks().next().unwrap();
    let entry = RaftLogEntry { id: EntryId::new(2, 7), payload: Payload::Data(()) };
    let sent = raft.send_entries(&delivery, vec![entry]).unwrap();
    raft.handle_response(sent.ticket, Response::Accepted);
    assert_eq!(obstacle_with(raft, NodeId(2)), Some(StepDownReason::DiskStalled));
}

#[test]
fn only_one_heartbeat_waits_for_the_commit_of_a_configuration() {
    let mut raft = restarted(VoteChoice::Leader(NodeId(2)));
    let request = |body| Request { from: NodeId(2), term: Term(1), lease: LEASE, body };
    let id = EntryId::new(1, 6);
    let previous = Some(EntryId::new(1, 5));
    let entries = vec![RaftLogEntry { id, payload: Payload::Members(Arc::clone(raft.members())) }];
    raft.receive(request(RequestBody::Append { previous, entries, committed: None }));
    let replies = [(); 2].map(|()| {
        let reply = raft
            .receive(request(RequestBody::Heartbeat { matched: Some(id), committed: Some(id) }));
        (reply.answer, raft.is_synced(reply.after))
    });
    assert_eq!(replies, [(Response::Accepted, false), (Response::Syncing, true)]);
}
