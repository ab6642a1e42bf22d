//! A simulated node: a disk that loses unsynced writes, a clock with its own rate, and the values.

use std::collections::VecDeque;
use std::time::Duration;

use aryavarth_check::{Answer, Request};

use crate::{Config, Index, Raft, Term, Vote, WriteCount};

pub const KEYS: usize = 4;

/// The content of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Command {
    /// Its place in the history.
    pub call: usize,
    pub key: usize,
    pub request: Request,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub term: Term,
    pub command: Option<Command>,
}

#[derive(Clone, Copy)]
pub enum Write {
    Vote(Vote),
    TruncateAfter(Index),
    Append(Entry),
}

#[derive(Clone, Default)]
pub struct Disk {
    pub vote: Vote,
    pub log: Vec<Entry>,
}

impl Disk {
    fn write(&mut self, write: Write) {
        match write {
            Write::Vote(vote) => self.vote = vote,
            Write::TruncateAfter(index) => self.log.truncate(index as usize),
            Write::Append(entry) => self.log.push(entry),
        }
    }
}

pub struct Node {
    config: Config,
    /// The rate of its clock, in percent.
    rate: u32,
    /// `None` while the node is down.
    pub raft: Option<Raft>,
    /// Counts the starts, so that a sync from before a crash is ignored.
    pub run: u64,
    pub durable: Disk,
    /// The disk as the process reads it.
    pub cached: Disk,
    unsynced: VecDeque<Write>,
    synced: WriteCount,
    pub applied: usize,
    pub values: [Option<u64>; KEYS],
}

impl Node {
    pub fn new(config: Config, rate: u32) -> Node {
        Node {
            config,
            rate,
            raft: None,
            run: 0,
            durable: Disk::default(),
            cached: Disk::default(),
            unsynced: VecDeque::new(),
            synced: WriteCount(0),
            applied: 0,
            values: [None; KEYS],
        }
    }

    pub fn clock(&self, milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds) * self.rate / 100
    }

    pub fn start(&mut self, now: u64) {
        if self.raft.is_none() {
            let terms = self.durable.log.iter().map(|entry| entry.term).collect();
            let (config, vote) = (self.config.clone(), self.durable.vote);
            self.raft = Some(Raft::new(config, vote, terms, self.clock(now)));
        }
    }

    /// A power failure: a random prefix of the unsynced writes survives.
    pub fn crash(&mut self, random: &mut fastrand::Rng) {
        let kept = random.usize(..=self.unsynced.len());
        self.sync(WriteCount(self.synced.0 + kept as u64));
        let durable = std::mem::take(&mut self.durable);
        let empty = Node::new(self.config.clone(), self.rate);
        *self = Node { run: self.run + 1, cached: durable.clone(), durable, ..empty };
    }

    pub fn write(&mut self, write: Write) {
        self.cached.write(write);
        self.unsynced.push_back(write);
    }

    pub fn sync(&mut self, up_to: WriteCount) {
        while self.synced < up_to {
            self.durable.write(self.unsynced.pop_front().expect("the core has written it"));
            self.synced.0 += 1;
        }
    }

    pub fn has_lease(&self, now: u64) -> bool {
        self.raft.as_ref().and_then(Raft::lease).is_some_and(|until| self.clock(now) < until)
    }

    /// Applies the next entry. Returns its call and the reply.
    pub fn apply(&mut self, entry: Entry) -> Option<(usize, Answer)> {
        self.applied += 1;
        let Command { call, key, request } = entry.command?;
        let (answer, value) = request.apply(self.values[key]);
        self.values[key] = value;
        Some((call, answer))
    }
}
