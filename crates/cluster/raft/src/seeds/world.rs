//! Simulates five nodes with clients, operators, an unreliable network and crashes. All times are
//! in milliseconds.
//!
//! In addition to the guarantees checked in `history.rs`, the replies to clients must be
//! linearizable. A run starts with transient faults, followed by one persistent fault under which
//! writes must still commit. After that fault is lifted, all members must apply new writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryId, EntryIndex};
use aryavarth_testkit::linearizability::{self as check, Call};
use aryavarth_topology::NodeId;

use super::history::{CheckResult, History, check_commit_is_durable};
use super::lasting::PersistentFault;
use super::node::{AppliedState, Command, KEYS, Node, Raft, Write, node_id_at, node_position};
use crate::log::index_after;
use crate::protocol::RequestSummary;
use crate::{
    DeferredReply, ElectionKind, LeaseRenewal, Membership, MembershipChange, OnTransferTimeout,
    OutgoingRequest, Output, Payload, ReadIndex, ReplicationTask, Request, RequestTicket, Response,
    Role, Time, Timeouts, VoteChoice, WriteCount,
};

const NODES: usize = 5;
const FAULTS_END: u64 = 6_000;
/// Time in milliseconds that the group may take to resume committing writes. The limit is
/// quadrupled when messages are delayed, because the vote can then split ten times in a row.
const RECOVERY: u64 = 2_000;
/// Time in milliseconds after which an append request is considered failed.
const REQUEST_TIMEOUT: u64 = 150;
/// Maximum number of uncommitted writes, because the linearizability check takes exponential time
/// in the number of concurrent writes.
const MAX_UNCOMMITTED: u64 = 10;

/// Identifies a process by its node index and restart count.
type Process = (usize, u64);

enum Event {
    Start(usize),
    Request {
        from: Process,
        ticket: RequestTicket,
        request: Request<Command>,
    },
    Renewal {
        from: Process,
        to: usize,
        renewal: LeaseRenewal,
        sent: Time,
    },
    Snapshot {
        from: Process,
        ticket: RequestTicket,
        snapshot: AppliedState,
    },
    /// An event for a specific process, which is dropped if the node has crashed since.
    Local(Process, Local),
    Tick(usize),
    Call,
    Operation,
    Fault,
}

enum Local {
    Response(RequestTicket, Response),
    Renewed { by: NodeId, last: EntryId, sent: Time },
    RenewalRefused,
    Synced(WriteCount),
    Apply(EntryId),
    Install { from: Process, ticket: RequestTicket, snapshot: AppliedState },
}

/// A linearizable read in progress. It is served by `node` once `leader` has confirmed its
/// leadership.
struct PendingRead {
    call: usize,
    leader: Option<(Process, ReadIndex)>,
    node: usize,
    index: EntryIndex,
}

pub struct RaftSimulation {
    random: fastrand::Rng,
    now: u64,
    /// Pending events, ordered by time and then by the order in which they were scheduled.
    events: BTreeMap<(u64, u64), Event>,
    scheduled: u64,
    nodes: Vec<Node>,
    /// Directed links `(from, to)` on which all messages are dropped.
    cut: BTreeSet<(usize, usize)>,
    lasting: Option<PersistentFault>,
    /// Former members that an operator has switched off.
    retired: BTreeSet<usize>,
    /// Percentage of messages that are lost. The same percentage applies to duplicated and to
    /// delayed messages.
    loss: u8,
    slowest_disk: u64,
    entries_per_request: usize,
    /// Percentage of calls that clients skip while faults are being injected. This creates periods
    /// without writes. Only during such a period can a node be partitioned and still have an
    /// up-to-date log.
    idleness: u8,
    calls: Vec<Call<usize>>,
    reads: Vec<PendingRead>,
    history: History,
    snapshots: usize,
}

impl RaftSimulation {
    pub fn new(seed: u64) -> RaftSimulation {
        let mut random = fastrand::Rng::with_seed(seed);
        let span = Duration::from_millis;
        let turn = random.bool().then(|| span(random.u64(8..30)));
        let shortest_lease = [100, 100, 60][random.usize(..3)];
        let node = |node| {
            let lease = span(random.u64(shortest_lease..=100));
            let timeouts = Timeouts { lease, election: span(40)..span(100), turn };
            Node::new(node_id_at(node), timeouts, random.u32(96..=105))
        };
        RaftSimulation {
            nodes: (0..NODES).map(node).collect(),
            loss: [0, 3, 20][random.usize(..3)],
            slowest_disk: [2, 10, 40][random.usize(..3)],
            entries_per_request: [1, 2, 16][random.usize(..3)],
            idleness: [0, 0, 97][random.usize(..3)],
            random,
            now: 0,
            events: BTreeMap::new(),
            scheduled: 0,
            cut: BTreeSet::new(),
            lasting: None,
            retired: BTreeSet::new(),
            calls: Vec::new(),
            reads: Vec::new(),
            history: History::default(),
            snapshots: 0,
        }
    }

    /// Runs the simulation and returns the numbers of answered calls, leaders, configurations and
    /// installed snapshots.
    pub fn run(mut self) -> Result<[usize; 4], String> {
        let voters = [1, 3, 3, 5][self.random.usize(..4)];
        let voters: Vec<_> = (0..voters).map(|node| (node_id_at(node), String::new())).collect();
        for node in 0..NODES {
            self.handle(Event::Start(node))?;
            self.after(1, Event::Tick(node));
        }
        self.step(0, |raft| raft.initialize(Membership::from_voters(&voters).unwrap()).unwrap())?;
        // Sync the initial entry so that no crash can lose it.
        let written = self.nodes[0].raft.as_ref().unwrap().write_count();
        self.nodes[0].sync(written);
        [Event::Call, Event::Operation, Event::Fault].into_iter().for_each(|it| self.after(1, it));
        self.run_for(FAULTS_END + 300)?;
        self.await_progress()?;
        self.lasting = Some(self.lasting_fault());
        self.await_progress()?;
        self.lasting = None;
        self.await_progress()?;
        self.events.retain(|_, event| !matches!(event, Event::Call));
        self.run_for(300)?;
        self.check_recovery()?;
        // Unanswered calls were never committed, so the history must be linearizable without them.
        self.calls.retain(|call| call.end.is_some());
        check::check(&self.calls)?;
        let History { leaders, configs, .. } = &self.history;
        Ok([self.calls.len(), leaders.len(), configs.len(), self.snapshots])
    }

    fn run_for(&mut self, span: u64) -> CheckResult {
        let end = self.now + span;
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 < end) {
            self.now = next.key().0;
            let event = next.remove();
            self.handle(event)?;
            self.answer_reads();
        }
        Ok(())
    }

    /// Runs until ten new writes have committed and some node holds a lease. The lease is not
    /// required if all messages are being delayed.
    fn await_progress(&mut self) -> CheckResult {
        let is_delayed = matches!(self.lasting, Some(PersistentFault::Delay(_)));
        let earlier = self.calls.len();
        let end = self.now + RECOVERY * if is_delayed { 4 } else { 1 };
        let is_written = |it: &&Call<usize>| it.request != check::Request::Read && it.end.is_some();
        while self.calls[earlier..].iter().filter(is_written).count() < 10
            || !(is_delayed || self.nodes.iter().any(|node| node.has_lease(self.now)))
        {
            if self.now > end {
                return Err(format!("no progress with {:?}:\n{}", self.lasting, self.describe()));
            }
            self.run_for(100)?;
        }
        Ok(())
    }

    fn check_recovery(&self) -> CheckResult {
        let last = self.history.committed.last().map(|(entry, _)| entry.id);
        let is_behind = |node: &NodeId| self.nodes[node_position(*node)].applied.last != last;
        match self.history.configs.last().is_some_and(|it| it.addresses().keys().any(is_behind)) {
            true => Err(format!("a member is behind:\n{}", self.describe())),
            false => Ok(()),
        }
    }

    fn describe(&self) -> String {
        self.nodes.iter().map(Node::describe).collect::<Vec<_>>().join("\n")
    }

    fn at(&mut self, time: u64, event: Event) {
        self.scheduled += 1;
        self.events.insert((time, self.scheduled), event);
    }

    fn after(&mut self, longest: u64, event: Event) {
        let delay = self.random.u64(1..=longest);
        self.at(self.now + delay, event);
    }

    fn process(&self, node: usize) -> Process {
        (node, self.nodes[node].run)
    }

    fn handle(&mut self, event: Event) -> CheckResult {
        let are_faults_over = self.now >= FAULTS_END;
        match event {
            Event::Start(node) if self.nodes[node].raft.is_none() => {
                self.nodes[node].start(self.now, self.random.u64(..));
                self.step(node, |_| ())?;
            }
            Event::Tick(node) => {
                self.after(30, Event::Tick(node));
                self.tick(node)?;
                self.retire_former_members(node)?;
            }
            Event::Request { from, ticket, request } => {
                let node = node_position(ticket.to);
                let lease = request.lease;
                if let Some(reply) = self.step(node, |raft| raft.receive(request))? {
                    let raft = self.nodes[node].raft.as_ref();
                    if reply.answer == Response::Accepted
                        && raft.is_some_and(|it| it.is_synced(reply.after))
                    {
                        self.history.check_lease_is_honored(
                            ticket,
                            (node_id_at(from.0), lease),
                            self.now,
                        )?;
                    }
                    self.reply(node, reply, from, ticket)?;
                }
            }
            Event::Renewal { from, to, renewal, sent } => self.renew(from, to, renewal, sent)?,
            Event::Snapshot { from, ticket, snapshot } => self.receive(from, ticket, snapshot)?,
            Event::Local(at, event) if at == self.process(at.0) => {
                self.handle_local(at.0, event)?
            }
            Event::Call => {
                self.after(20, Event::Call);
                self.call()?;
            }
            Event::Operation if !are_faults_over => {
                self.after(100, Event::Operation);
                self.operate()?;
            }
            Event::Fault if !are_faults_over => {
                self.after(300, Event::Fault);
                self.fault();
            }
            Event::Fault => (self.cut, self.loss, self.slowest_disk) = (BTreeSet::new(), 0, 2),
            Event::Start(_) | Event::Local(..) | Event::Operation => {}
        }
        Ok(())
    }

    fn tick(&mut self, node: usize) -> CheckResult {
        let from = self.process(node);
        let sent = self.nodes[node].local_time(self.now);
        if !self.nodes[node].idle.as_mut().is_some_and(|idle| idle.tick(sent)) {
            self.step(node, Raft::tick)?;
            self.nodes[node].idle =
                self.nodes[node].raft.as_ref().and_then(Raft::try_idle_as_leader);
        }
        let Some(idle) = self.nodes[node].idle.clone() else {
            return self.step(node, Raft::heartbeat).map(drop);
        };
        let lease = self.nodes[node].timeouts.lease;
        let renewal = LeaseRenewal { leader: node_id_at(node), lease, last: idle.last_entry_id() };
        for to in idle.follower_contacts().iter().map(|contact| node_position(contact.node)) {
            self.transmit(node, to, || Event::Renewal { from, to, renewal, sent });
        }
        Ok(())
    }

    fn renew(
        &mut self,
        from: Process,
        node: usize,
        renewal: LeaseRenewal,
        sent: Time,
    ) -> CheckResult {
        let now = self.nodes[node].local_time(self.now);
        if !self.nodes[node].idle.as_mut().is_some_and(|idle| idle.renew_lease(renewal, now)) {
            self.step(node, |_| ())?;
            let Node { raft: Some(raft), idle, .. } = &mut self.nodes[node] else { return Ok(()) };
            *idle = raft.try_idle_as_follower(renewal);
        }
        if self.nodes[node].idle.is_some() {
            let by = node_id_at(node);
            let last = renewal.last;
            self.history.record_lease_grant(by, (renewal.leader, renewal.lease), self.now);
            self.transmit(node, from.0, || Event::Local(from, Local::Renewed { by, last, sent }));
        } else {
            self.transmit(node, from.0, || Event::Local(from, Local::RenewalRefused));
        }
        Ok(())
    }

    fn handle_local(&mut self, node: usize, event: Local) -> CheckResult {
        match event {
            Local::Response(ticket, answer) => {
                _ = self.step(node, |it| it.handle_response(ticket, answer))?
            }
            Local::Renewed { by, last, sent } => {
                let now = self.nodes[node].local_time(self.now);
                if !self.nodes[node]
                    .idle
                    .as_mut()
                    .is_some_and(|it| it.record_renewal_ack(by, last, sent, now))
                {
                    self.step(node, |raft| raft.record_renewal_ack(by, last, sent))?;
                }
                self.history.check_leases(&self.nodes, self.now)?;
            }
            Local::RenewalRefused => _ = self.step(node, Raft::heartbeat)?,
            Local::Synced(count) => {
                self.nodes[node].sync(count);
                self.step(node, |raft| raft.mark_synced(count))?;
            }
            Local::Apply(up_to) if Some(up_to) > self.nodes[node].applied.last => {
                let Node { cached, applied, .. } = &mut self.nodes[node];
                let entries = cached.entries_from(index_after(applied.last)).iter();
                for entry in entries.take_while(|entry| entry.id.index <= up_to.index) {
                    if let Some((call, answer)) = applied.apply(entry) {
                        // Record the earliest possible reply time, which makes the linearizability
                        // check strictest.
                        self.calls[call].end.get_or_insert((answer, self.now));
                    }
                }
                self.step(node, |raft| raft.mark_applied(up_to.index))?;
            }
            Local::Apply(_) => {}
            Local::Install { from, ticket, snapshot } => {
                let (base, (_, members)) = snapshot.last.zip(snapshot.config.clone()).unwrap();
                self.history.check_truncation(&self.nodes[node], Some(base))?;
                self.nodes[node].install_snapshot(snapshot);
                self.nodes[node].is_receiving_snapshot = false;
                self.snapshots += 1;
                self.step(node, |raft| {
                    raft.finish_snapshot_install(base, Membership::clone(&members))
                })?;
                self.after(
                    4,
                    Event::Local(from, Local::Response(ticket, Response::Installed(base))),
                );
            }
        }
        Ok(())
    }

    fn receive(
        &mut self,
        from: Process,
        ticket: RequestTicket,
        snapshot: AppliedState,
    ) -> CheckResult {
        let node = node_position(ticket.to);
        let base = snapshot.last.unwrap();
        if self.nodes[node].is_receiving_snapshot {
            return Ok(());
        }
        let begun = self.step(node, |raft| {
            let begun = raft.begin_snapshot_install(node_id_at(from.0), ticket.term, base);
            (begun, raft.write_count())
        })?;
        let (answer, after) = match begun {
            None => return Ok(()),
            Some((Err(refusal), after)) => (refusal, after),
            Some((Ok(false), after)) => (Response::Installed(base), after),
            Some((Ok(true), _)) => {
                self.nodes[node].is_receiving_snapshot = true;
                let install = Local::Install { from, ticket, snapshot };
                self.after(3 * self.slowest_disk, Event::Local(self.process(node), install));
                return Ok(());
            }
        };
        self.reply(node, DeferredReply { answer, after }, from, ticket)
    }

    fn reply(
        &mut self,
        node: usize,
        reply: DeferredReply,
        to: Process,
        ticket: RequestTicket,
    ) -> CheckResult {
        if self.nodes[node].raft.is_some() {
            self.nodes[node].held.push((reply, to, ticket));
        }
        self.step(node, |_| ()).map(drop)
    }

    fn fault(&mut self) {
        let any = self.random.usize(..NODES);
        let other = self.random.usize(..NODES);
        let leader = self.history.leaders.last_key_value().map_or(any, |(_, leader)| *leader);
        let victim = if self.random.bool() { leader } else { any };
        match self.random.u8(..10) {
            0..3 => self.cut.clear(),
            3 | 4 => self.cut = (0..NODES).flat_map(|it| [(victim, it), (it, victim)]).collect(),
            5 | 6 => self.cut.extend([(victim, other), (other, victim)].iter().take(1 + any % 2)),
            7 | 8 => self.crash(victim),
            _ => (0..NODES).for_each(|node| self.crash(node)),
        }
    }

    /// Picks a persistent fault that still lets a majority of nodes communicate.
    fn lasting_fault(&mut self) -> PersistentFault {
        let leader = self.any_leader().unwrap_or(0);
        let other = self.random.usize(..NODES);
        let sets = self.history.configs.last().map_or(&[][..], |members| members.voter_sets());
        if sets.iter().all(|voters| voters.len() > 2) && self.random.u8(..6) > 0 {
            let (node, other) =
                if self.random.u8(..4) > 0 { (leader, other) } else { (other, leader) };
            return PersistentFault::random_for_node(&mut self.random, node, other);
        }
        // Crash the leader to force an election. This checks that elections succeed even when a
        // round trip takes up to three quarters of the lease duration.
        self.crash(leader);
        PersistentFault::Delay(self.random.u64(15..=35))
    }

    /// Shuts down former members once the current leader reports that they are no longer needed.
    fn retire_former_members(&mut self, node: usize) -> CheckResult {
        let Some(raft) = self.nodes[node].raft.as_ref().filter(|it| it.is_ready()) else {
            return Ok(());
        };
        if !raft.has_pending_config() && self.history.configs.last() == Some(raft.members()) {
            let is_former =
                |node: &usize| !raft.members().addresses().contains_key(&node_id_at(*node));
            self.retired.extend((0..NODES).filter(is_former));
            return check_commit_is_durable(&self.nodes, raft);
        }
        Ok(())
    }

    fn crash(&mut self, node: usize) {
        self.nodes[node].crash(&mut self.random);
        let longest = [3, 200][self.random.usize(..2)];
        self.after(longest, Event::Start(node));
    }

    /// Returns a random node among those that believe they are the leader.
    fn any_leader(&mut self) -> Option<usize> {
        let leads = |node: &Node| node.raft.as_ref().is_some_and(|it| it.role() == Role::Leader);
        let leaders: Vec<usize> = (0..NODES).filter(|node| leads(&self.nodes[*node])).collect();
        self.random.choice(leaders)
    }

    /// Performs a random operator action: a membership change, a leadership transfer or a log
    /// purge.
    fn operate(&mut self) -> CheckResult {
        let kind = self.random.u8(..12);
        let other = self.random.usize(..NODES);
        if self.random.u8(..100) < self.idleness {
            return Ok(());
        }
        let Some(leader) = self.any_leader().filter(|_| kind < 9) else {
            let index = EntryIndex(self.random.u64(..=2 * self.history.committed.len() as u64));
            return self.step(other, |raft| raft.purge(index)).map(drop);
        };
        let members = self.nodes[leader].raft.as_ref().unwrap().members();
        let on_timeout =
            if kind == 0 { OnTransferTimeout::Campaign } else { OnTransferTimeout::Resign };
        let change = match (kind, members.incoming_voters()) {
            (0 | 1, _) => {
                return self
                    .step(leader, |it| it.transfer_leadership(node_id_at(other), on_timeout))
                    .map(drop);
            }
            (4.., Some(goal)) => MembershipChange::Voters(goal.clone()),
            (2..6, _) => MembershipChange::AddLearner(node_id_at(other), String::new()),
            (6, _) => MembershipChange::RemoveLearner(node_id_at(other)),
            _ => {
                let members = members.addresses().keys().copied();
                MembershipChange::Voters(members.filter(|_| self.random.u8(..4) > 0).collect())
            }
        };
        self.step(leader, |raft| raft.change_members(&change)).map(drop)
    }

    fn call(&mut self) -> CheckResult {
        let Some(node) = self.any_leader() else { return Ok(()) };
        let call = self.calls.len();
        let key = self.random.usize(..KEYS);
        let kind = self.random.u8(..6);
        // Skip some calls so that the group can become idle. Lease reads need not be skipped,
        // because they are the only calls that do not wake an idle group.
        if !matches!(kind, 2 | 3) && self.now < FAULTS_END && self.random.u8(..100) < self.idleness
        {
            return Ok(());
        }
        let request = match kind {
            0 => check::Request::Set(call as u64 * 1_000),
            1 => check::Request::Add(1),
            _ => check::Request::Read,
        };
        self.calls.push(Call { client: call as u64, key, request, begun: self.now, end: None });
        let process = self.process(node);
        let leader = &self.nodes[node];
        let length = index_after(leader.cached.base.last).0 + leader.cached.log.len() as u64;
        match kind {
            0 | 1 if length < self.history.committed.len() as u64 + MAX_UNCOMMITTED => {
                self.step(node, |raft| raft.propose(Command { call, key, request }))?;
            }
            2 | 3 if leader.has_lease(self.now) => {
                self.calls[call].end =
                    Some((check::ObservedReply::Value(leader.applied.values[key]), self.now));
            }
            4 | 5 => {
                let Some(Some(read)) = self.step(node, Raft::begin_read)? else { return Ok(()) };
                let node = if kind == 4 { node } else { self.random.usize(..NODES) };
                let leader = Some((process, read));
                self.reads.push(PendingRead { call, leader, node, index: read.index });
            }
            _ => {}
        }
        Ok(())
    }

    fn answer_reads(&mut self) {
        self.reads.retain_mut(|pending| {
            if let Some(((leader, run), read)) = pending.leader {
                let raft =
                    self.nodes[leader].raft.as_ref().filter(|_| self.nodes[leader].run == run);
                match raft.map(|raft| raft.is_read_confirmed(read)) {
                    Some(Ok(true)) => pending.leader = None,
                    waits => return waits == Some(Ok(false)),
                }
            }
            let applied = &self.nodes[pending.node].applied;
            let call = &mut self.calls[pending.call];
            if index_after(applied.last) > pending.index {
                call.end = Some((check::ObservedReply::Value(applied.values[call.key]), self.now));
            }
            call.end.is_none() && self.now < call.begun + 200
        });
    }

    /// Passes an input to a node and performs the resulting actions. Returns `None` if the node is
    /// down.
    fn step<T>(
        &mut self,
        node: usize,
        input: impl FnOnce(&mut Raft) -> T,
    ) -> Result<Option<T>, String> {
        let now = self.nodes[node].local_time(self.now);
        let Node { raft: Some(raft), idle, .. } = &mut self.nodes[node] else { return Ok(None) };
        if let Some(idle) = idle.take() {
            raft.merge_idle_state(&idle);
            if idle.lease_expiry() != raft.lease_expiry() {
                return Err(format!("node {node} had another lease while it was idle"));
            }
        }
        raft.set_time(now);
        self.history.members_before_step = Arc::clone(raft.members());
        let result = input(raft);
        // Probability, in percent, of crashing right after this step. Crashes at purely random
        // times rarely hit the critical windows.
        let mut crash_risk = 0;
        for output in raft.drain_outputs().collect::<Vec<_>>() {
            match output {
                Output::Write(write) => crash_risk = crash_risk.max(self.write(node, write)?),
                Output::Send(outgoing) => self.send(node, outgoing),
                Output::Lost { entry, .. } => return Err(format!("a follower lost entry {entry}")),
                Output::SteppedDown(_) => {}
            }
        }
        if std::mem::take(&mut self.history.has_new_config) {
            let members = self.history.configs.last().unwrap().addresses();
            self.retired.retain(|node| !members.contains_key(&node_id_at(*node)));
            crash_risk = crash_risk.max(5);
        }
        self.history.check_config_lag(&self.nodes[node])?;
        self.deliver(node);
        self.release_answers(node)?;
        if self.now < FAULTS_END && self.now > 0 && self.random.u8(..100) < crash_risk {
            self.crash(node);
        }
        self.history.check_leases(&self.nodes, self.now).map(|()| Some(result))
    }

    /// Validates and performs a write. Returns the probability, in percent, with which the node
    /// should crash afterwards.
    fn write(&mut self, node: usize, write: Write) -> Result<u8, String> {
        let process = self.process(node);
        let own = &self.nodes[node];
        let leads = own.cached.vote.choice == VoteChoice::Leader(node_id_at(node));
        let mut crash_risk = 0;
        if let Write::Vote(vote, _) = write
            && vote != own.cached.vote
        {
            self.history.record_vote(node_id_at(node), vote);
        }
        match &write {
            Write::Vote(vote, _) if *vote == own.cached.vote => {}
            Write::Vote(vote, _) if vote.choice == VoteChoice::Leader(node_id_at(node)) => {
                self.history.record_leader(&self.nodes, node, vote.term)?;
                crash_risk = 10;
            }
            Write::Vote(..) => crash_risk = 3,
            Write::Append(entries)
                if leads && matches!(entries[0].payload, Payload::Members(_)) =>
            {
                self.history.check_membership_change(own)?;
                crash_risk = 5;
            }
            Write::TruncateAfter(last) => self.history.check_truncation(own, *last)?,
            Write::Commit(up_to) => {
                crash_risk = if leads && up_to.term < own.cached.vote.term { 50 } else { 0 };
                self.history.record_commit(&self.nodes, node, *up_to)?;
                self.after(self.slowest_disk, Event::Local(process, Local::Apply(*up_to)));
            }
            Write::Sync(count) => {
                self.after(self.slowest_disk, Event::Local(process, Local::Synced(*count)));
            }
            Write::Append(_) | Write::Purge(_) => {}
        }
        self.nodes[node].write(write);
        Ok(crash_risk)
    }

    fn deliver(&mut self, node: usize) {
        let from = self.process(node);
        loop {
            let Node { raft: Some(raft), cached, applied, .. } = &mut self.nodes[node] else {
                return;
            };
            let Some(delivery) = raft.replication_tasks().next() else { return };
            match &delivery {
                ReplicationTask::Entries { indexes, .. } => {
                    let count =
                        ((indexes.end.0 - indexes.start.0) as usize).min(self.entries_per_request);
                    let entries = cached.entries_from(indexes.start)[..count].to_vec();
                    let outgoing = raft.send_entries(&delivery, entries).unwrap();
                    let timeout = Local::Response(outgoing.ticket, Response::Refused);
                    self.at(self.now + REQUEST_TIMEOUT, Event::Local(from, timeout));
                    self.send(node, outgoing);
                }
                ReplicationTask::Snapshot { to } => {
                    let ticket = raft.send_snapshot(*to).unwrap();
                    let snapshot = applied.clone();
                    self.transmit(node, node_position(*to), || Event::Snapshot {
                        from,
                        ticket,
                        snapshot: snapshot.clone(),
                    });
                    // The connection eventually breaks or times out, possibly after the response
                    // has arrived.
                    self.after(200, Event::Local(from, Local::Response(ticket, Response::Refused)));
                }
            }
        }
    }

    fn release_answers(&mut self, node: usize) -> CheckResult {
        let Node { raft: Some(raft), held, durable, .. } = &mut self.nodes[node] else {
            return Ok(());
        };
        let vote = durable.vote;
        let ready: Vec<_> =
            held.extract_if(.., |(reply, ..)| raft.is_synced(reply.after)).collect();
        for (DeferredReply { answer, .. }, to, ticket) in ready {
            let is_binding = !matches!(
                ticket.subject,
                RequestSummary::Vote(ElectionKind::PreVote) | RequestSummary::TakeOver
            );
            let is_durable = (vote.term, vote.choice != VoteChoice::Open) >= (ticket.term, true);
            match answer {
                Response::Accepted if is_binding && !is_durable => {
                    return Err(format!("node {node} answers before its vote is on its disk"));
                }
                Response::Contradiction(entry) => {
                    return Err(format!("a leader lacks entry {entry}"));
                }
                _ => {
                    self.transmit(node, to.0, || Event::Local(to, Local::Response(ticket, answer)))
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, node: usize, OutgoingRequest { ticket, request }: OutgoingRequest<Command>) {
        let from = self.process(node);
        let to = node_position(ticket.to);
        if self.lasting.is_some_and(|fault| fault.drops_request(node, &request)) {
            return;
        }
        self.transmit(node, to, || Event::Request { from, ticket, request: request.clone() });
        if self.random.u8(..200) < self.loss {
            self.after(10, Event::Local(from, Local::Response(ticket, Response::Refused)));
        }
    }

    fn transmit(&mut self, from: usize, to: usize, arrival: impl Fn() -> Event) {
        let loss = self.loss;
        let [is_lost, is_doubled, is_late] = [(); 3].map(|()| self.random.u8(..100) < loss);
        let is_cut = self.cut.contains(&(from, to))
            || self.lasting.is_some_and(|it| it.blocks_link(from, to));
        if is_lost || is_cut || self.retired.contains(&to) {
            return;
        }
        if is_doubled {
            self.after(300, arrival());
        }
        // Under a persistent fault, messages are delivered in order, as they would be on a single
        // connection.
        match self.lasting {
            Some(fault) => self.at(self.now + 2 + fault.delay(from, to), arrival()),
            None => self.after(if is_late { 150 } else { 4 }, arrival()),
        }
    }
}
