//! Five nodes, their clients and operators, a bad network, and crashes. Times are in milliseconds.
//!
//! Besides the guarantees in `history.rs`, the replies to clients must be linearizable. After the
//! faults have ended, all members must apply new writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aryavarth::{EntryId, EntryIndex};
use aryavarth_check::{self as check, Call};
use aryavarth_topology::NodeId;

use super::history::{Checked, History};
use super::node::{Applied, Command, KEYS, Node, Raft, Write};
use crate::log::after;
use crate::protocol::Subject;
use crate::{
    Answer, Ballot, Change, Choice, Delivery, Membership, OnTimeout, Outgoing, Output, Payload,
    Read, Reply, Request, Role, Ticket, Timeouts, WriteCount,
};

const NODES: usize = 5;
const FAULTS_END: u64 = 6_000;
const CLIENTS_END: u64 = 8_000;
const END: u64 = 8_300;
/// The time of the checker grows exponentially with the number of concurrent writes.
const MAX_UNCOMMITTED: u64 = 10;

/// A node, and the number of its run.
type Process = (usize, u64);

enum Event {
    Start(usize),
    Request {
        from: Process,
        ticket: Ticket,
        request: Request<Command>,
    },
    Snapshot {
        from: Process,
        ticket: Ticket,
        snapshot: Applied,
    },
    /// An event for one run of a node.
    Local(Process, Local),
    Tick(usize),
    Call,
    Operation,
    Fault,
}

enum Local {
    Answer(Ticket, Answer),
    Synced(WriteCount),
    Apply(EntryId),
    Install { from: Process, ticket: Ticket, snapshot: Applied },
}

/// A read that `leader` confirms and `node` answers.
struct PendingRead {
    call: usize,
    leader: Option<(Process, Read)>,
    node: usize,
    index: EntryIndex,
}

pub struct World {
    random: fastrand::Rng,
    now: u64,
    /// By time, and then in the order in which they were scheduled.
    events: BTreeMap<(u64, u64), Event>,
    scheduled: u64,
    nodes: Vec<Node>,
    /// The directions in which no message arrives.
    cut: BTreeSet<(usize, usize)>,
    /// Percent of the messages that are lost; as many are duplicated, and as many delayed.
    loss: u8,
    slowest_disk: u64,
    entries_per_request: usize,
    /// Percent of the writes that clients omit while faults happen. Only in an idle group does a node
    /// that is cut off keep a complete log.
    idleness: u8,
    calls: Vec<Call<usize>>,
    reads: Vec<PendingRead>,
    history: History,
    snapshots: usize,
}

fn id(node: usize) -> NodeId {
    NodeId(node as u64)
}

impl World {
    pub fn new(seed: u64) -> World {
        let mut random = fastrand::Rng::with_seed(seed);
        let span = Duration::from_millis;
        let turn = random.bool().then(|| span(random.u64(8..30)));
        let timeouts = Timeouts { lease: span(100), election: span(40)..span(100), turn };
        let node = |node| Node::new(id(node), timeouts.clone(), random.u32(96..=105));
        World {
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
            calls: Vec::new(),
            reads: Vec::new(),
            history: History::default(),
            snapshots: 0,
        }
    }

    /// Returns the numbers of answered calls, leaders, configurations and installed snapshots.
    pub fn run(mut self) -> Result<[usize; 4], String> {
        let voters = [1, 3, 3, 5][self.random.usize(..4)];
        let voters: Vec<_> = (0..voters).map(|node| (id(node), String::new())).collect();
        for node in 0..NODES {
            self.handle(Event::Start(node))?;
            self.after(1, Event::Tick(node));
        }
        self.step(0, |raft| raft.initialize(Membership::of_voters(&voters).unwrap()).unwrap())?;
        // No crash may take the first entry.
        let written = self.nodes[0].raft.as_ref().unwrap().written();
        self.nodes[0].sync(written);
        [Event::Call, Event::Operation, Event::Fault].into_iter().for_each(|it| self.after(1, it));
        while let Some(((now, _), event)) = self.events.pop_first().filter(|(at, _)| at.0 < END) {
            self.now = now;
            self.handle(event)?;
            self.answer_reads();
        }
        self.check_recovery()?;
        // The other calls were never committed, so they must have no effect.
        self.calls.retain(|call| call.end.is_some());
        check::check(&self.calls)?;
        let History { leaders, configs, .. } = &self.history;
        Ok([self.calls.len(), leaders.len(), configs.len(), self.snapshots])
    }

    fn check_recovery(&self) -> Checked {
        let is_late_write = |call: &Call<usize>| {
            let is_write = call.request != check::Request::Read;
            call.begun > CLIENTS_END - 500 && is_write && call.end.is_some()
        };
        let last = self.history.committed.last().map(|(entry, _)| entry.id);
        let is_behind = |node: &NodeId| self.nodes[node.0 as usize].applied.last != last;
        let mut members =
            self.history.configs.last().into_iter().flat_map(|it| it.addresses().keys());
        match self.calls.iter().any(is_late_write) && !members.any(is_behind) {
            true => Ok(()),
            false => {
                let nodes: Vec<_> = self.nodes.iter().map(Node::describe).collect();
                Err(format!("the group has not recovered:\n{}", nodes.join("\n")))
            }
        }
    }

    fn after(&mut self, longest: u64, event: Event) {
        self.scheduled += 1;
        let delay = self.random.u64(1..=longest);
        self.events.insert((self.now + delay, self.scheduled), event);
    }

    fn process(&self, node: usize) -> Process {
        (node, self.nodes[node].run)
    }

    fn handle(&mut self, event: Event) -> Checked {
        let are_faults_over = self.now >= FAULTS_END;
        match event {
            Event::Start(node) if self.nodes[node].raft.is_none() => {
                self.nodes[node].start(self.now, self.random.u64(..));
                self.step(node, |_| ())?;
            }
            Event::Tick(node) => {
                self.after(30, Event::Tick(node));
                self.step(node, |raft| (raft.tick(), raft.heartbeat()))?;
            }
            Event::Request { from, ticket, request } => {
                let node = ticket.to.0 as usize;
                if let Some(reply) = self.step(node, |raft| raft.receive(request))? {
                    self.reply(node, reply, from, ticket)?;
                }
            }
            Event::Snapshot { from, ticket, snapshot } => self.receive(from, ticket, snapshot)?,
            Event::Local(at, event) if at == self.process(at.0) => {
                self.handle_local(at.0, event)?
            }
            Event::Call if self.now < CLIENTS_END => {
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
            Event::Start(_) | Event::Local(..) | Event::Call | Event::Operation => {}
        }
        Ok(())
    }

    fn handle_local(&mut self, node: usize, event: Local) -> Checked {
        match event {
            Local::Answer(ticket, answer) => {
                _ = self.step(node, |it| it.answered(ticket, answer))?
            }
            Local::Synced(count) => {
                self.nodes[node].sync(count);
                self.step(node, |raft| raft.synced(count))?;
            }
            Local::Apply(up_to) if Some(up_to) > self.nodes[node].applied.last => {
                let Node { cached, applied, .. } = &mut self.nodes[node];
                let entries = cached.from(after(applied.last)).iter();
                for entry in entries.take_while(|entry| entry.id.index <= up_to.index) {
                    if let Some((call, answer)) = applied.apply(entry) {
                        // The earliest possible reply, which is the hardest to explain.
                        self.calls[call].end.get_or_insert((answer, self.now));
                    }
                }
                self.step(node, |raft| raft.applied(up_to.index))?;
            }
            Local::Apply(_) => {}
            Local::Install { from, ticket, snapshot } => {
                let (base, (_, members)) = snapshot.last.zip(snapshot.config.clone()).unwrap();
                self.history.check_removal(&self.nodes[node], Some(base))?;
                self.nodes[node].install(snapshot);
                self.nodes[node].is_receiving_snapshot = false;
                self.snapshots += 1;
                self.step(node, |raft| raft.installed(base, Membership::clone(&members)))?;
                self.after(4, Event::Local(from, Local::Answer(ticket, Answer::Installed(base))));
            }
        }
        Ok(())
    }

    fn receive(&mut self, from: Process, ticket: Ticket, snapshot: Applied) -> Checked {
        let (node, base) = (ticket.to.0 as usize, snapshot.last.unwrap());
        if self.nodes[node].is_receiving_snapshot {
            return Ok(());
        }
        let begun = self.step(node, |raft| {
            let begun = raft.follow(id(from.0), ticket.term).map(|()| raft.begin_install(base));
            (begun, raft.written())
        })?;
        let (answer, after) = match begun {
            None => return Ok(()),
            Some((Err(refusal), after)) => (refusal, after),
            Some((Ok(false), after)) => (Answer::Installed(base), after),
            Some((Ok(true), _)) => {
                self.nodes[node].is_receiving_snapshot = true;
                let install = Local::Install { from, ticket, snapshot };
                self.after(3 * self.slowest_disk, Event::Local(self.process(node), install));
                return Ok(());
            }
        };
        self.reply(node, Reply { answer, after }, from, ticket)
    }

    fn reply(&mut self, node: usize, reply: Reply, to: Process, ticket: Ticket) -> Checked {
        if self.nodes[node].raft.is_some() {
            self.nodes[node].held.push((reply, to, ticket));
        }
        self.step(node, |_| ()).map(drop)
    }

    fn fault(&mut self) {
        let (any, other) = (self.random.usize(..NODES), self.random.usize(..NODES));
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

    fn crash(&mut self, node: usize) {
        self.nodes[node].crash(&mut self.random);
        let longest = [3, 200][self.random.usize(..2)];
        self.after(longest, Event::Start(node));
    }

    /// One of the nodes that believe that they lead.
    fn any_leader(&mut self) -> Option<usize> {
        let leads = |node: &Node| node.raft.as_ref().is_some_and(|it| it.role() == Role::Leader);
        let leaders: Vec<usize> = (0..NODES).filter(|node| leads(&self.nodes[*node])).collect();
        self.random.choice(leaders)
    }

    /// An operator changes the members, transfers leadership, or purges a log.
    fn operate(&mut self) -> Checked {
        let (kind, other) = (self.random.u8(..12), self.random.usize(..NODES));
        if self.random.u8(..100) < self.idleness {
            return Ok(());
        }
        let Some(leader) = self.any_leader().filter(|_| kind < 9) else {
            let index = EntryIndex(self.random.u64(..=2 * self.history.committed.len() as u64));
            return self.step(other, |raft| raft.purge(index)).map(drop);
        };
        let members = self.nodes[leader].raft.as_ref().unwrap().members();
        let on_timeout = if kind == 0 { OnTimeout::Campaign } else { OnTimeout::Resign };
        let change = match (kind, members.goal()) {
            (0 | 1, _) => {
                return self.step(leader, |it| it.transfer(id(other), on_timeout)).map(drop);
            }
            (2..6, _) => Change::AddLearner(id(other), String::new()),
            (6, _) => Change::RemoveLearner(id(other)),
            (7, Some(goal)) => Change::Voters(goal.clone()),
            _ => {
                let members = members.addresses().keys().copied();
                Change::Voters(members.filter(|_| self.random.u8(..4) > 0).collect())
            }
        };
        self.step(leader, |raft| raft.change_members(&change)).map(drop)
    }

    fn call(&mut self) -> Checked {
        let Some(node) = self.any_leader() else { return Ok(()) };
        let (call, key, kind) = (self.calls.len(), self.random.usize(..KEYS), self.random.u8(..6));
        if kind < 2 && self.now < FAULTS_END && self.random.u8(..100) < self.idleness {
            return Ok(());
        }
        let request = match kind {
            0 => check::Request::Set(call as u64 * 1_000),
            1 => check::Request::Add(1),
            _ => check::Request::Read,
        };
        self.calls.push(Call { client: call as u64, key, request, begun: self.now, end: None });
        let (process, leader) = (self.process(node), &self.nodes[node]);
        let length = after(leader.cached.base.last).0 + leader.cached.log.len() as u64;
        match kind {
            0 | 1 if length < self.history.committed.len() as u64 + MAX_UNCOMMITTED => {
                self.step(node, |raft| raft.propose(Command { call, key, request }))?;
            }
            2 | 3 if leader.has_lease(self.now) => {
                self.calls[call].end =
                    Some((check::Answer::Value(leader.applied.values[key]), self.now));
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
                match raft.map(|raft| raft.is_confirmed(read)) {
                    Some(Ok(true)) => pending.leader = None,
                    waits => return waits == Some(Ok(false)),
                }
            }
            let (applied, call) =
                (&self.nodes[pending.node].applied, &mut self.calls[pending.call]);
            if after(applied.last) > pending.index {
                call.end = Some((check::Answer::Value(applied.values[call.key]), self.now));
            }
            call.end.is_none() && self.now < call.begun + 200
        });
    }

    /// Passes an input to a node, and performs its outputs. `None` if the node is down.
    fn step<T>(
        &mut self,
        node: usize,
        input: impl FnOnce(&mut Raft) -> T,
    ) -> Result<Option<T>, String> {
        let now = self.nodes[node].clock(self.now);
        let Some(raft) = &mut self.nodes[node].raft else { return Ok(None) };
        raft.set_time(now);
        let result = input(raft);
        // In percent. Crashes at random times seldom hit the moments that matter.
        let mut crash_risk = 0;
        for output in raft.outputs().collect::<Vec<_>>() {
            match output {
                Output::Write(write) => crash_risk = crash_risk.max(self.write(node, write)?),
                Output::Send(outgoing) => self.send(node, outgoing),
                Output::Lost { entry, .. } => return Err(format!("a follower lost entry {entry}")),
            }
        }
        self.deliver(node);
        self.release_answers(node)?;
        if self.now < FAULTS_END && self.now > 0 && self.random.u8(..100) < crash_risk {
            self.crash(node);
        }
        self.history.check_leases(&self.nodes, self.now).map(|()| Some(result))
    }

    /// Returns the risk of a crash after this write.
    fn write(&mut self, node: usize, write: Write) -> Result<u8, String> {
        let (process, own) = (self.process(node), &self.nodes[node]);
        let leads = own.cached.vote.choice == Choice::Leader(id(node));
        let mut crash_risk = 0;
        match &write {
            Write::Vote(vote) if vote.choice == Choice::Leader(id(node)) => {
                self.history.note_leader(&self.nodes, node, vote.term)?;
                crash_risk = 10;
            }
            Write::Vote(_) => crash_risk = 3,
            Write::Append(entries)
                if leads && matches!(entries[0].payload, Payload::Members(_)) =>
            {
                self.history.check_change(own)?;
                crash_risk = 5;
            }
            Write::TruncateAfter(last) => self.history.check_removal(own, *last)?,
            Write::Commit(up_to) => {
                crash_risk = if leads && up_to.term < own.cached.vote.term { 50 } else { 0 };
                self.history.note_commit(&self.nodes, node, *up_to)?;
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
            let Some(delivery) = raft.deliveries().next() else { return };
            match &delivery {
                Delivery::Entries { indexes, .. } => {
                    let count =
                        ((indexes.end.0 - indexes.start.0) as usize).min(self.entries_per_request);
                    let entries = cached.from(indexes.start)[..count].to_vec();
                    let outgoing = raft.send_entries(&delivery, entries).unwrap();
                    self.send(node, outgoing);
                }
                Delivery::Snapshot { to } => {
                    let (ticket, snapshot) = (raft.send_snapshot(*to).unwrap(), applied.clone());
                    self.transmit(node, to.0 as usize, || Event::Snapshot {
                        from,
                        ticket,
                        snapshot: snapshot.clone(),
                    });
                    // The connection breaks or times out, perhaps after the answer.
                    self.after(200, Event::Local(from, Local::Answer(ticket, Answer::Refused)));
                }
            }
        }
    }

    fn release_answers(&mut self, node: usize) -> Checked {
        let Node { raft: Some(raft), held, durable, .. } = &mut self.nodes[node] else {
            return Ok(());
        };
        let vote = durable.vote;
        let ready: Vec<_> =
            held.extract_if(.., |(reply, ..)| raft.is_synced(reply.after)).collect();
        for (Reply { answer, .. }, to, ticket) in ready {
            let is_binding =
                !matches!(ticket.subject, Subject::Vote(Ballot::PreVote) | Subject::TakeOver);
            let is_durable = (vote.term, vote.choice != Choice::Open) >= (ticket.term, true);
            match answer {
                Answer::Accepted if is_binding && !is_durable => {
                    return Err(format!("node {node} answers before its vote is on its disk"));
                }
                Answer::Contradiction(entry) => {
                    return Err(format!("a leader lacks entry {entry}"));
                }
                _ => self.transmit(node, to.0, || Event::Local(to, Local::Answer(ticket, answer))),
            }
        }
        Ok(())
    }

    fn send(&mut self, node: usize, Outgoing { ticket, request }: Outgoing<Command>) {
        let (from, to) = (self.process(node), ticket.to.0 as usize);
        self.transmit(node, to, || Event::Request { from, ticket, request: request.clone() });
        if self.random.u8(..200) < self.loss {
            self.after(10, Event::Local(from, Local::Answer(ticket, Answer::Refused)));
        }
    }

    fn transmit(&mut self, from: usize, to: usize, arrival: impl Fn() -> Event) {
        let loss = self.loss;
        let [is_lost, is_doubled, is_late] = [(); 3].map(|()| self.random.u8(..100) < loss);
        if is_lost || self.cut.contains(&(from, to)) {
            return;
        }
        if is_doubled {
            self.after(300, arrival());
        }
        self.after(if is_late { 150 } else { 4 }, arrival());
    }
}
