//! Converts between protobuf messages and Raft types.
//!
//! Messages from peers are validated as far as possible. A message is rejected if, for example, a
//! field is missing or an entry's checksum does not match.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{DiskFullness, WriteBatch};
use aryavarth_raft::{ElectionKind, Payload, RequestBody, Response};
use bytes::Bytes;

use crate::effects;
use crate::entry_log::{EntryId, ShardId, Term};
use crate::proto::{self, answer, request};
use crate::raft::backlog::Backlog;
use crate::raft::disk_space::DiskReport;
use crate::raft::entry::{Entry, Request};
use crate::raft::membership;
use crate::security::identity::NodeId;

/// Chunks larger than this many bytes are not compressed, because the receiver decompresses them on
/// a thread that also serves other requests.
const MAX_LENGTH_TO_COMPRESS: u32 = 1 << 20;

/// The error for a message that a correct peer would never send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MalformedMessage {
    #[error("a message has no field `{0}`")]
    Missing(&'static str),
    #[error("entries are out of order")]
    Order,
    #[error("wrong checksum of an entry or chunk")]
    Checksum,
    #[error("a chunk cannot be decompressed")]
    Compression,
    #[error(transparent)]
    Effects(#[from] effects::MalformedWriteBatch),
    #[error(transparent)]
    Config(#[from] membership::MalformedMembership),
}

pub(crate) fn encode_id(id: EntryId) -> proto::EntryId {
    proto::EntryId { term: id.term.0, index: id.index.0 }
}

pub(crate) fn decode_id(id: proto::EntryId) -> EntryId {
    EntryId::new(id.term, id.index)
}

pub(crate) fn encode_request(
    shard: ShardId,
    request: &Request,
) -> Result<proto::Request, membership::MembershipTooLarge> {
    let body = match &request.body {
        RequestBody::Vote { ballot, last, committed } => {
            let vote = proto::VoteRequest {
                last: last.map(encode_id),
                committed: committed.map(encode_id),
            };
            match ballot {
                ElectionKind::PreVote => request::Body::PreVote(vote),
                ElectionKind::Vote => request::Body::Vote(vote),
                ElectionKind::Transfer => request::Body::TransferVote(vote),
            }
        }
        RequestBody::Append { previous, entries, committed } => {
            request::Body::Append(proto::AppendRequest {
                previous: previous.map(encode_id),
                committed: committed.map(encode_id),
                entries: entries.iter().map(encode_entry).collect::<Result<_, _>>()?,
            })
        }
        RequestBody::Heartbeat { matched, committed } => {
            let matched = matched.map(encode_id);
            let committed = committed.map(encode_id);
            request::Body::Heartbeat(proto::HeartbeatRequest { matched, committed })
        }
        RequestBody::TakeOver => request::Body::TakeOver(proto::Empty {}),
    };
    let shard = u32::from(shard.0);
    let from = request.from.0;
    let term = request.term.0;
    let lease_ms = request.lease.as_millis() as u32;
    Ok(proto::Request { shard, from, term, lease_ms, body: Some(body), ..Default::default() })
}

pub(crate) fn decode_request(request: proto::Request) -> Result<Request, MalformedMessage> {
    let from = NodeId(request.from);
    let term = Term(request.term);
    let lease = Duration::from_millis(request.lease_ms.into());
    let vote = |ballot, vote: proto::VoteRequest| RequestBody::Vote {
        ballot,
        last: vote.last.map(decode_id),
        committed: vote.committed.map(decode_id),
    };
    let body = match request.body.ok_or(MalformedMessage::Missing("body"))? {
        request::Body::PreVote(request) => vote(ElectionKind::PreVote, request),
        request::Body::Vote(request) => vote(ElectionKind::Vote, request),
        request::Body::TransferVote(request) => vote(ElectionKind::Transfer, request),
        request::Body::Append(append) => {
            let previous = append.previous.map(decode_id);
            let committed = append.committed.map(decode_id);
            let entries = append.entries.into_iter().map(decode_entry);
            let entries = entries.collect::<Result<Vec<_>, _>>()?;
            check_order(previous, &entries, term)?;
            RequestBody::Append { previous, entries, committed }
        }
        request::Body::Heartbeat(heartbeat) => RequestBody::Heartbeat {
            matched: heartbeat.matched.map(decode_id),
            committed: heartbeat.committed.map(decode_id),
        },
        request::Body::TakeOver(_) => RequestBody::TakeOver,
        request::Body::Renewals(_) => return Err(MalformedMessage::Missing("shard")),
    };
    match body {
        RequestBody::Append { committed: Some(id), .. }
        | RequestBody::Heartbeat { committed: Some(id), .. }
            if id.term > term =>
        {
            Err(MalformedMessage::Order)
        }
        _ => Ok(Request { from, term, lease, body }),
    }
}

/// Checks that `entries` could validly follow `previous` in the log of the leader of `term`.
fn check_order(
    mut previous: Option<EntryId>,
    entries: &[Entry],
    term: Term,
) -> Result<(), MalformedMessage> {
    for &Entry { id, .. } in entries {
        let follows = id.index.0.checked_sub(1) == previous.map(|previous| previous.index.0);
        if !follows || Some(id) < previous || id.term > term {
            return Err(MalformedMessage::Order);
        }
        previous = Some(id);
    }
    Ok(())
}

fn encode_entry(entry: &Entry) -> Result<proto::Entry, membership::MembershipTooLarge> {
    use proto::entry::Payload::{Config, Effects};
    let payload = match &entry.payload {
        Payload::NoOp => None,
        Payload::Data(batch) => Some(Effects(effects::encode(batch))),
        Payload::Members(members) => Some(Config(Bytes::from(membership::encode(members)?))),
    };
    let id = encode_id(entry.id);
    let checksum = checksum(&id, payload.as_ref());
    Ok(proto::Entry { id: Some(id), payload, checksum })
}

fn decode_entry(entry: proto::Entry) -> Result<Entry, MalformedMessage> {
    use proto::entry::Payload::{Config, Effects};
    let id = entry.id.ok_or(MalformedMessage::Missing("id"))?;
    if checksum(&id, entry.payload.as_ref()) != entry.checksum {
        return Err(MalformedMessage::Checksum);
    }
    let payload = match entry.payload {
        None => Payload::NoOp,
        Some(Effects(bytes)) => Payload::Data(Arc::new(effects::decode(&bytes)?)),
        Some(Config(bytes)) => Payload::Members(Arc::new(membership::decode(&bytes)?)),
    };
    Ok(Entry { id: decode_id(id), payload })
}

fn checksum(id: &proto::EntryId, payload: Option<&proto::entry::Payload>) -> u32 {
    use proto::entry::Payload;
    let (kind, bytes): (u8, &[u8]) = match payload {
        None => (0, &[]),
        Some(Payload::Effects(bytes)) => (1, bytes),
        Some(Payload::Config(bytes)) => (2, bytes),
    };
    let sum = crc32c::crc32c(&id.term.to_le_bytes());
    let sum = crc32c::crc32c_append(sum, &id.index.to_le_bytes());
    let sum = crc32c::crc32c_append(sum, &[kind]);
    crc32c::crc32c_append(sum, bytes)
}

pub(crate) fn encode_response(answer: Response, disk: DiskReport) -> proto::Answer {
    let body = match answer {
        Response::Accepted => Some(answer::Body::Accepted(proto::Empty {})),
        Response::Mismatch { retry_after } => {
            let retry_after = retry_after.map(encode_id);
            Some(answer::Body::Mismatch(proto::Mismatch { retry_after }))
        }
        Response::VoteDenied { committed } => Some(answer::Body::VoteDenied(proto::VoteDenied {
            committed: committed.map(encode_id),
        })),
        Response::Syncing => Some(answer::Body::Syncing(proto::Empty {})),
        Response::Deferred => Some(answer::Body::Deferred(proto::Empty {})),
        Response::Installed(base) => Some(answer::Body::Installed(encode_id(base))),
        Response::Outdated(term) => Some(answer::Body::Outdated(term.0)),
        Response::Refused | Response::Contradiction(_) => None,
    };
    proto::Answer {
        body,
        fullness: disk.fullness as u32,
        room_for_growth: Some(disk.room_for_growth),
        room_for_removes: Some(disk.room_for_removes),
        ..proto::Answer::default()
    }
}

pub(crate) fn decode_response(answer: &proto::Answer) -> Response {
    match answer.body {
        Some(answer::Body::Accepted(_)) => Response::Accepted,
        Some(answer::Body::Mismatch(mismatch)) => {
            Response::Mismatch { retry_after: mismatch.retry_after.map(decode_id) }
        }
        Some(answer::Body::VoteDenied(denied)) => {
            Response::VoteDenied { committed: denied.committed.map(decode_id) }
        }
        Some(answer::Body::Syncing(_)) => Response::Syncing,
        Some(answer::Body::Deferred(_)) => Response::Deferred,
        Some(answer::Body::Installed(base)) => Response::Installed(decode_id(base)),
        Some(answer::Body::Outdated(term)) => Response::Outdated(Term(term)),
        Some(answer::Body::Received(_) | answer::Body::Renewed(_)) | None => Response::Refused,
    }
}

pub(crate) fn encode_backlog(backlog: Backlog) -> proto::Backlog {
    let limited = |number: u128| u32::try_from(number).unwrap_or(u32::MAX);
    proto::Backlog {
        millis: limited(backlog.time.as_millis()),
        effect_micros: limited(backlog.effect_time.as_micros()),
        age_millis: limited(backlog.age.as_millis()),
    }
}

pub(crate) fn decode_backlog(backlog: proto::Backlog) -> Backlog {
    Backlog {
        time: Duration::from_millis(backlog.millis.into()),
        effect_time: Duration::from_micros(backlog.effect_micros.into()),
        age: Duration::from_millis(backlog.age_millis.into()),
    }
}

/// Decodes the disk status from a follower's response. If the follower does not report its free
/// space, the space is treated as unlimited.
pub(crate) fn decode_disk_report(answer: &proto::Answer) -> DiskReport {
    DiskReport {
        fullness: decode_disk_fullness(answer),
        room_for_growth: answer.room_for_growth.unwrap_or(u64::MAX),
        room_for_removes: answer.room_for_removes.unwrap_or(u64::MAX),
    }
}

/// Decodes the disk fullness that a follower reports in its response.
pub(crate) fn decode_disk_fullness(answer: &proto::Answer) -> DiskFullness {
    match answer.fullness {
        0 => DiskFullness::Ample,
        1 => DiskFullness::Nearly,
        2 => DiskFullness::Tight,
        3 => DiskFullness::Full,
        4 => DiskFullness::Exhausted,
        _ => DiskFullness::Backlogged,
    }
}

/// Encodes chunk `number` of a snapshot, compressing it if that saves space.
pub(crate) fn encode_chunk(number: u64, records: &WriteBatch) -> proto::SnapshotChunk {
    let effects = effects::encode(records);
    let checksum = chunk_checksum(number, &effects);
    let length =
        u32::try_from(effects.len()).ok().filter(|length| *length <= MAX_LENGTH_TO_COMPRESS);
    if length.is_some() {
        let compressed = lz4_flex::compress(&effects);
        if compressed.len() < effects.len() {
            let effects = compressed.into();
            return proto::SnapshotChunk { number, effects, checksum, uncompressed_length: length };
        }
    }
    proto::SnapshotChunk { number, effects, checksum, uncompressed_length: None }
}

pub(crate) fn decode_chunk(chunk: &proto::SnapshotChunk) -> Result<WriteBatch, MalformedMessage> {
    let effects = match chunk.uncompressed_length {
        None => chunk.effects.clone(),
        Some(length @ ..=MAX_LENGTH_TO_COMPRESS) => {
            let effects = lz4_flex::decompress(&chunk.effects, length as usize);
            effects.map_err(|_| MalformedMessage::Compression)?.into()
        }
        Some(_) => return Err(MalformedMessage::Compression),
    };
    if chunk_checksum(chunk.number, &effects) != chunk.checksum {
        return Err(MalformedMessage::Checksum);
    }
    Ok(effects::decode(&effects)?)
}

fn chunk_checksum(number: u64, effects: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), effects)
}

#[cfg(test)]
mod tests {
    use aryavarth_raft::Membership;

    use super::*;

    const SHARD: ShardId = ShardId(1);

    /// Builds an append request from the leader of term 3, with entries that have the given ids and
    /// follow entry 3 of term 2.
    fn append(ids: [(u64, u64); 3]) -> Request {
        let mut batch = WriteBatch::new();
        batch.set("key", "value").remove("gone");
        // Round-trip the batch so that its `Debug` output matches that of a decoded one.
        let batch = effects::decode(&effects::encode(&batch)).unwrap();
        let members = Membership::from_voters(&[(NodeId(1), "a:1".into())]).unwrap();
        let payloads =
            [Payload::NoOp, Payload::Data(batch.into()), Payload::Members(members.into())];
        let entry = |((term, index), payload)| Entry { id: EntryId::new(term, index), payload };
        let entries = ids.into_iter().zip(payloads).map(entry).collect();
        let body =
            RequestBody::Append { previous: Some(EntryId::new(2, 3)), entries, committed: None };
        Request { from: NodeId(1), term: Term(3), lease: Duration::from_secs(2), body }
    }

    const IN_ORDER: [(u64, u64); 3] = [(2, 4), (3, 5), (3, 6)];

    #[test]
    fn requests_survive_their_encoding() {
        let early = Some(EntryId::new(1, 2));
        let late = Some(EntryId::new(3, 4));
        let ballots = [ElectionKind::PreVote, ElectionKind::Vote, ElectionKind::Transfer];
        let votes =
            ballots.map(|ballot| RequestBody::Vote { ballot, last: late, committed: early });
        let heartbeat = RequestBody::Heartbeat { matched: late, committed: early };
        for body in
            votes.into_iter().chain([heartbeat, RequestBody::TakeOver, append(IN_ORDER).body])
        {
            let before =
                Request { from: NodeId(1), term: Term(3), lease: Duration::from_secs(2), body };
            let after = decode_request(encode_request(SHARD, &before).unwrap()).unwrap();
            assert_eq!(format!("{before:?}"), format!("{after:?}"));
        }
    }

    #[test]
    fn answers_survive_their_encoding() {
        let mismatch = |retry_after| Response::Mismatch { retry_after };
        for before in [
            Response::Accepted,
            Response::Syncing,
            Response::Deferred,
            Response::Refused,
            mismatch(None),
            mismatch(Some(EntryId::new(0, 0))),
            Response::VoteDenied { committed: Some(EntryId::new(1, 2)) },
            Response::Installed(EntryId::new(1, 2)),
            Response::Outdated(Term(7)),
        ] {
            let disk = DiskReport {
                fullness: DiskFullness::Tight,
                room_for_growth: 0,
                room_for_removes: 9,
            };
            let sent = encode_response(before, disk);
            assert_eq!((decode_response(&sent), decode_disk_report(&sent)), (before, disk));
        }
    }

    #[test]
    fn corrupt_entries_are_refused() {
        let changes: [fn(&mut proto::Entry); 3] = [
            |entry| entry.id = Some(proto::EntryId { term: 2, index: 5 }),
            |entry| entry.checksum ^= 1,
            |entry| entry.payload = None,
        ];
        for change in changes {
            let mut sent = encode_request(SHARD, &append(IN_ORDER)).unwrap();
            let Some(request::Body::Append(append)) = &mut sent.body else { panic!() };
            change(&mut append.entries[1]);
            assert_eq!(decode_request(sent).unwrap_err(), MalformedMessage::Checksum);
        }
        assert!(decode_request(proto::Request::default()).is_err());
    }

    #[test]
    fn entries_that_no_leader_can_have_are_refused() {
        let gap = [(3, 4), (3, 6), (3, 7)];
        let falling_term = [(3, 4), (2, 5), (3, 6)];
        let later_term = [(3, 4), (3, 5), (4, 6)];
        for ids in [gap, falling_term, later_term, [(3, 0), (3, 1), (3, 2)]] {
            let sent = encode_request(SHARD, &append(ids)).unwrap();
            assert_eq!(decode_request(sent).unwrap_err(), MalformedMessage::Order);
        }
    }

    #[test]
    fn chunks_are_checked() {
        let mut batch = WriteBatch::new();
        batch.set("key", "value");
        let good = encode_chunk(1, &batch);
        assert_eq!(decode_chunk(&good).unwrap().len(), 1);
        let moved = proto::SnapshotChunk { number: 2, ..good };
        assert_eq!(decode_chunk(&moved).unwrap_err(), MalformedMessage::Checksum);
    }

    #[test]
    fn chunks_are_compressed() {
        let mut batch = WriteBatch::new();
        batch.set("key", "value".repeat(1000));
        let compressed = encode_chunk(1, &batch);
        assert!(compressed.effects.len() < 200);
        assert_eq!(effects::encode(&decode_chunk(&compressed).unwrap()), effects::encode(&batch));
        for wrong in [10, u32::MAX] {
            let chunk =
                proto::SnapshotChunk { uncompressed_length: Some(wrong), ..compressed.clone() };
            assert_eq!(decode_chunk(&chunk).unwrap_err(), MalformedMessage::Compression);
        }
    }
}
