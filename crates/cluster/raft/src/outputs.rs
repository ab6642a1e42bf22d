//! Queues the actions that the caller must perform, and tracks which writes are durable.

use aryavarth::Term;
use aryavarth_topology::NodeId;

use crate::protocol::{
    OutgoingRequest, Output, Request, RequestNumber, RequestSummary, RequestTicket, Time, Write,
    WriteCount,
};

pub(crate) struct Outputs<D> {
    queue: Vec<Output<D>>,
    /// Vote requests that are held back until this node's own vote is durable.
    held: Vec<Output<D>>,
    pub next_request: RequestNumber,
    pub written: WriteCount,
    /// The most recent write that the caller has been asked to sync.
    syncing: WriteCount,
    pub synced: WriteCount,
    /// The write that persists the current vote.
    pub vote: WriteCount,
    /// The write that durably records that the current configuration is committed.
    pub config_commit: WriteCount,
}

impl<D> Outputs<D> {
    pub fn new() -> Outputs<D> {
        // Count the state recovered at startup as one pending write, because it may not have been
        // synced yet.
        let recovered = WriteCount(1);
        Outputs {
            queue: Vec::new(),
            held: Vec::new(),
            next_request: RequestNumber::default(),
            written: recovered,
            syncing: WriteCount::default(),
            synced: WriteCount::default(),
            vote: recovered,
            config_commit: recovered,
        }
    }

    pub fn is_vote_durable(&self) -> bool {
        self.vote <= self.synced
    }

    pub fn push(&mut self, output: Output<D>) {
        self.queue.push(output);
    }

    /// Queues a write that must be followed by a sync.
    pub fn write(&mut self, write: Write<D>) {
        self.written.0 += 1;
        self.push(Output::Write(write));
    }

    pub fn new_request_ticket(
        &mut self,
        to: NodeId,
        term: Term,
        subject: RequestSummary,
        sent: Time,
    ) -> RequestTicket {
        let number = self.next_request;
        self.next_request.0 += 1;
        RequestTicket { to, term, sent, number, subject }
    }

    pub fn send(&mut self, to: NodeId, subject: RequestSummary, request: Request<D>, now: Time) {
        let ticket = self.new_request_ticket(to, request.term, subject, now);
        let output = Output::Send(OutgoingRequest { ticket, request });
        match subject {
            RequestSummary::Vote(_) if !planted!(CampaignBeforeSync) => self.held.push(output),
            _ => self.push(output),
        }
    }

    pub fn take(&mut self) -> impl Iterator<Item = Output<D>> {
        if self.is_vote_durable() {
            self.queue.append(&mut self.held);
        }
        if self.syncing < self.written {
            self.syncing = self.written;
            self.push(Output::Write(Write::Sync(self.written)));
        }
        self.queue.drain(..)
    }
}
