//! Messages of the core as bytes: a length and a CRC-32C, then numbers of 64 bits and effects.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::WriteBatch;
use aryavarth_raft_core::{Append, Ballot, Body, EntryId, Index, Message, Vote};
use aryavarth_topology::effects;
use bytes::{Buf, BufMut, Bytes};

use super::Contents;

const HEADER: usize = 8;

/// Encoded effects, by the index of their entry. Empty for a blank entry.
pub type Encoded = BTreeMap<Index, Bytes>;

pub fn effects(batch: Option<Arc<WriteBatch>>) -> Bytes {
    batch.map(|batch| effects::encode(&batch)).unwrap_or_default()
}

pub fn vote(vote: Vote) -> Vec<u8> {
    [vote.term].into_iter().chain(vote.candidate).flat_map(u64::to_le_bytes).collect()
}

pub fn encode(message: &Message, encoded: &Encoded) -> Vec<u8> {
    let nanoseconds = |sent: &Duration| sent.as_nanos() as u64;
    let numbers = match &message.body {
        Body::RequestVote { ballot, last } => [0, *ballot as u64, last.term, last.index, 0],
        Body::Granted(ballot) => [1, *ballot as u64, 0, 0, 0],
        Body::Append(Append { previous, committed, sent, .. }) => {
            [2, previous.term, previous.index, *committed, nanoseconds(sent)]
        }
        Body::Stored { up_to, sent } => [3, *up_to, 0, 0, nanoseconds(sent)],
        Body::Mismatch { retry_after, sent } => [4, *retry_after, 0, 0, nanoseconds(sent)],
        Body::Outdated => [5, 0, 0, 0, 0],
    };
    let mut frame = Vec::with_capacity(128);
    frame.put_bytes(0, HEADER);
    [message.term].into_iter().chain(numbers).for_each(|number| frame.put_u64_le(number));
    if let Body::Append(append) = &message.body {
        for (index, term) in (append.previous.index + 1..).zip(&append.terms) {
            frame.put_u64_le(*term);
            frame.put_u64_le(encoded[&index].len() as u64);
            frame.put_slice(&encoded[&index]);
        }
    }
    let (mut header, body) = frame.split_at_mut(HEADER);
    header.put_u32_le(body.len() as u32);
    header.put_u32_le(crc32c::crc32c(body));
    frame
}

/// `None` if the connection has ended, or if the message is corrupt.
pub fn read(stream: &mut impl Read) -> Option<(Message, Contents)> {
    let mut header = [0; HEADER];
    stream.read_exact(&mut header).ok()?;
    let mut header = &header[..];
    let mut body = vec![0; header.get_u32_le() as usize];
    stream.read_exact(&mut body).ok()?;
    if crc32c::crc32c(&body) != header.get_u32_le() {
        return None;
    }
    let mut rest = &body[..];
    let [term, kind, first, second, third, sent] = [(); 6].map(|()| rest.get_u64_le());
    let sent = Duration::from_nanos(sent);
    let ballot = if first == Ballot::Vote as u64 { Ballot::Vote } else { Ballot::PreVote };
    let mut contents = Contents::new();
    let body = match kind {
        0 => Body::RequestVote { ballot, last: EntryId { term: second, index: third } },
        1 => Body::Granted(ballot),
        2 => {
            let (previous, mut terms) = (EntryId { term: first, index: second }, Vec::new());
            while rest.has_remaining() {
                terms.push(rest.get_u64_le());
                let length = rest.get_u64_le() as usize;
                if length > 0 {
                    let batch = effects::decode(rest.split_off(..length)?).ok()?;
                    contents.insert(previous.index + terms.len() as Index, Arc::new(batch));
                }
            }
            Body::Append(Append { previous, terms, committed: third, sent })
        }
        3 => Body::Stored { up_to: first, sent },
        4 => Body::Mismatch { retry_after: first, sent },
        _ => Body::Outdated,
    };
    Some((Message { term, body }, contents))
}
