//! Three or five nodes, their clients, a bad network, and crashes. Times are in milliseconds.
//!
//! # What is checked
//! - A term has one leader, and a new leader has all entries that were committed in earlier terms.
//! - All nodes apply the same entries, and a majority has each on its disk by then.
//! - While a node has a lease, no node leads a later term.
//! - The replies to clients are linearizable.
//! - After the faults have ended, all nodes apply new writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aryavarth_check::{Answer, Call, Request, check};

use super::node::{Command, Entry, KEYS, Node, Write};
use crate::{Body, Config, Index, Input, Message, NodeId, Output, Raft, Term, WriteCount};

const FAULTS_END: u64 = 6_000;
const CLIENTS_END: u64 = 8_000;
const END: u64 = 8_200;
/// The time of the checker grows exponentially with the number of concurrent writes.
const MAX_UNCOMMITTED: usize = 10;

type Checked = Result<(), String>;
/// The contents of entries, by index.
type Contents = BTreeMap<Index, Option<Command>>;

enum Event {
    Tick(usize),
    Deliver { from: usize, to: usize, message: Message, contents: Contents },
    Synced { node: usize, run: u64, count: WriteCount },
    Start(usize),
    Call,
    Fault,
}

pub struct Summary {
    pub answered: usize,
    pub leaders: usize,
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
    slowest_sync: u64,
    calls: Vec<Call<usize>>,
    /// Each with the term of the node that first applied it.
    committed: Vec<(Entry, Term)>,
    leaders: BTreeMap<Term, usize>,
}

impl World {
    pub fn new(seed: u64) -> World {
        let mut random = fastrand::Rng::with_seed(seed);
        let voters: Vec<NodeId> = (0..[3, 3, 5][random.usize(..3)]).collect();
        let (turn, entries_per_message) = (random.u64(8..30), [1, 2, 16][random.usize(..3)]);
        let node = |node: &NodeId| {
            let config = Config {
                node: *node,
                voters: voters.clone(),
                heartbeat: Duration::from_millis(20),
                lease: Duration::from_millis(100),
                turn: Duration::from_millis(turn),
                entries_per_message,
            };
            Node::new(config, random.u32(96..=105))
        };
        World {
            nodes: voters.iter().map(node).collect(),
            loss: [0, 3, 20][random.usize(..3)],
            slowest_sync: [2, 10, 40][random.usize(..3)],
            random,
            now: 0,
            events: BTreeMap::new(),
            scheduled: 0,
            cut: BTreeSet::new(),
            calls: Vec::new(),
            committed: Vec::new(),
            leaders: BTreeMap::new(),
        }
    }

    pub fn run(mut self) -> Result<Summary, String> {
        for node in 0..self.nodes.len() {
            self.after(0, Event::Start(node));
            self.after(1, Event::Tick(node));
        }
        self.after(1, Event::Call);
        self.after(1, Event::Fault);
        while let Some(((now, _), event)) = self.events.pop_first().filter(|(at, _)| at.0 < END) {
            self.now = now;
            self.handle(event)?;
        }
        let is_late_write = |call: &Call<usize>| {
            call.begun > CLIENTS_END - 500 && call.request != Request::Read && call.end.is_some()
        };
        let is_behind = |node: &Node| node.applied < self.committed.len();
        if !self.calls.iter().any(is_late_write) || self.nodes.iter().any(is_behind) {
            return Err("the group has not recovered".to_owned());
        }
        // The other calls were never committed, so they must have no effect.
        self.calls.retain(|call| call.end.is_some());
        check(&self.calls)?;
        Ok(Summary { answered: self.calls.len(), leaders: self.leaders.len() })
    }

    fn after(&mut self, longest: u64, event: Event) {
        self.scheduled += 1;
        let delay = self.random.u64(longest.min(1)..=longest);
        self.events.insert((self.now + delay, self.scheduled), event);
    }

    fn handle(&mut self, event: Event) -> Checked {
        match event {
            Event::Tick(node) => {
                self.after(15, Event::Tick(node));
                return self.step(node, Input::Tick, &Contents::new());
            }
            Event::Deliver { from, to, message, contents } => {
                let input = Input::Message { from: from as NodeId, message };
                return self.step(to, input, &contents);
            }
            Event::Synced { node, run, count } if self.nodes[node].run == run => {
                self.nodes[node].sync(count);
                return self.step(node, Input::Synced(count), &Contents::new());
            }
            Event::Start(node) => self.nodes[node].start(self.now),
            Event::Call if self.now < CLIENTS_END => {
                self.after(20, Event::Call);
                return self.call();
            }
            Event::Fault if self.now < FAULTS_END => {
                self.after(250, Event::Fault);
                self.fault();
            }
            Event::Fault => {
                self.cut.clear();
                (self.loss, self.slowest_sync) = (0, 2);
            }
            Event::Synced { .. } | Event::Call => {}
        }
        Ok(())
    }

    fn fault(&mut self) {
        let count = self.nodes.len();
        let (any, other) = (self.random.usize(..count), self.random.usize(..count));
        let leader = self.leaders.last_key_value().map_or(any, |(_, leader)| *leader);
        let victim = if self.random.bool() { leader } else { any };
        match self.random.u8(..10) {
            0..3 => self.cut.clear(),
            3 | 4 => self.cut = (0..count).flat_map(|it| [(victim, it), (it, victim)]).collect(),
            5 | 6 => _ = self.cut.insert((victim, other)),
            7 | 8 => self.crash(victim),
            _ => (0..count).for_each(|node| self.crash(node)),
        }
    }

    fn crash(&mut self, node: usize) {
        self.nodes[node].crash(&mut self.random);
        let longest = [3, 200][self.random.usize(..2)];
        self.after(longest, Event::Start(node));
    }

    /// A client calls one of the nodes that believe that they lead.
    fn call(&mut self) -> Checked {
        let leads = |node: &usize| self.nodes[*node].raft.as_ref().and_then(Raft::leader_term);
        let leaders: Vec<usize> = (0..self.nodes.len()).filter(|it| leads(it).is_some()).collect();
        let Some(node) = self.random.choice(leaders) else { return Ok(()) };
        let (call, key) = (self.calls.len(), self.random.usize(..KEYS));
        let request = match self.random.u8(..4) {
            0 => Request::Set(call as u64 * 1_000),
            1 => Request::Add(1),
            _ => Request::Read,
        };
        self.calls.push(Call { client: call as u64, key, request, begun: self.now, end: None });
        let leader = &mut self.nodes[node];
        if request == Request::Read {
            let answer = (Answer::Value(leader.values[key]), self.now);
            self.calls[call].end = leader.has_lease(self.now).then_some(answer);
            return Ok(());
        }
        let index = leader.cached.log.len() + 1;
        if index > self.committed.len() + MAX_UNCOMMITTED {
            return Ok(());
        }
        let contents = Contents::from([(index as Index, Some(Command { call, key, request }))]);
        self.step(node, Input::Propose, &contents)
    }

    fn step(&mut self, node: usize, input: Input, contents: &Contents) -> Checked {
        let now = self.nodes[node].clock(self.now);
        let Some(raft) = &mut self.nodes[node].raft else { return Ok(()) };
        // In percent. Crashes at random times seldom hit these moments.
        let mut crash_risk = 0;
        for output in raft.step(now, input) {
            let own = &mut self.nodes[node];
            match output {
                Output::SaveVote(vote) => {
                    crash_risk = 5;
                    own.write(Write::Vote(vote));
                }
                Output::TruncateAfter(index) if (index as usize) < own.applied => {
                    return Err(format!("node {node} removes an applied entry"));
                }
                Output::TruncateAfter(index) => own.write(Write::TruncateAfter(index)),
                Output::AppendBlank(id) => {
                    own.write(Write::Append(Entry { term: id.term, command: None }));
                    crash_risk = 10;
                    self.note_leader(node, id.term)?;
                }
                Output::Append(id) => {
                    own.write(Write::Append(Entry { term: id.term, command: contents[&id.index] }));
                }
                Output::Sync(count) => {
                    let run = own.run;
                    self.after(self.slowest_sync, Event::Synced { node, run, count });
                }
                Output::Send { to, message } => self.send(node, to as usize, message)?,
                Output::Commit(up_to) => {
                    if own.cached.log[up_to as usize - 1].term < own.cached.vote.term {
                        crash_risk = 50;
                    }
                    self.apply(node, up_to as usize)?;
                }
            }
        }
        if self.now < FAULTS_END && self.random.u8(..100) < crash_risk {
            self.crash(node);
        }
        self.check_lease()
    }

    fn send(&mut self, from: usize, to: usize, message: Message) -> Checked {
        let mut contents = Contents::new();
        match &message.body {
            Body::Append(append) => {
                let log = &self.nodes[from].cached.log[append.previous.index as usize..];
                let commands = log.iter().take(append.terms.len()).map(|entry| entry.command);
                contents.extend((append.previous.index + 1..).zip(commands));
            }
            Body::Granted(crate::Ballot::Vote) => {
                let vote = self.nodes[from].durable.vote;
                if (vote.term, vote.candidate.is_some()) < (message.term, true) {
                    return Err(format!("node {from} grants a vote that is not on its disk"));
                }
            }
            _ => {}
        }
        let loss = self.loss;
        let [is_lost, is_doubled, is_late] = [(); 3].map(|()| self.random.u8(..100) < loss);
        if is_lost || self.cut.contains(&(from, to)) {
            return Ok(());
        }
        if is_doubled {
            let (message, contents) = (message.clone(), contents.clone());
            self.after(300, Event::Deliver { from, to, message, contents });
        }
        self.after(if is_late { 150 } else { 4 }, Event::Deliver { from, to, message, contents });
        Ok(())
    }

    fn note_leader(&mut self, node: usize, term: Term) -> Checked {
        if self.leaders.insert(term, node).is_some() {
            return Err(format!("term {term} has two leaders"));
        }
        let log = &self.nodes[node].cached.log;
        let is_missing = |(place, (entry, committed_in)): (usize, &(Entry, Term))| {
            *committed_in < term && log.get(place) != Some(entry)
        };
        if self.committed.iter().enumerate().any(is_missing) {
            return Err(format!("the leader of term {term} lacks a committed entry"));
        }
        Ok(())
    }

    fn apply(&mut self, node: usize, up_to: usize) -> Checked {
        for place in self.nodes[node].applied..up_to {
            let entry = self.nodes[node].cached.log[place];
            if place == self.committed.len() {
                let has_it = |node: &&Node| node.durable.log.get(place) == Some(&entry);
                if self.nodes.iter().filter(has_it).count() * 2 <= self.nodes.len() {
                    return Err(format!("no majority has committed entry {} on disk", place + 1));
                }
                self.committed.push((entry, self.nodes[node].cached.vote.term));
            }
            if self.committed[place].0 != entry {
                return Err(format!("nodes apply different entries at index {}", place + 1));
            }
            if let Some((call, answer)) = self.nodes[node].apply(entry) {
                // The earliest possible reply, which is the hardest to explain.
                self.calls[call].end.get_or_insert((answer, self.now));
            }
        }
        Ok(())
    }

    fn check_lease(&self) -> Checked {
        let Some((newest, _)) = self.leaders.last_key_value() else { return Ok(()) };
        let is_wrong = |node: &Node| node.cached.vote.term < *newest && node.has_lease(self.now);
        match self.nodes.iter().position(is_wrong) {
            Some(node) => Err(format!("node {node} has a lease, and term {newest} a leader")),
            None => Ok(()),
        }
    }
}
