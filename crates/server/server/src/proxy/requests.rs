//! Forwarded requests and their wire format between nodes.

use aryavarth_node::CLIENT_REQUESTS;
use aryavarth_resp::{Protocol, cmd};
use aryavarth_topology::Database;

use super::keyspace::shards::ShardWithSlots;

const HAS_USER: u8 = 1;
const HAS_DATABASE: u8 = 2;
const HAS_CONDITION: u8 = 4;
/// The message sent by [`unblock_forwarded_commands`]. It contains no requests, only a protocol
/// version and a flag that is reserved for this purpose.
pub(super) const UNBLOCK_MESSAGE: &[u8] = &[2, 8];

/// Whether it would be harmful to execute a request twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetrySafety {
    /// The request only reads, so it is safe to retry.
    None,
    /// The request may write, so it must not be executed twice.
    Twice,
}

/// A precondition that the receiving node checks before it runs forwarded requests. The `u64`
/// values identify [`WATCH` state](super::watch) saved on that node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CallPrecondition {
    /// The receiver must lead these shards until the requests finish, and answers only for them.
    /// The list is sorted.
    Leads(Vec<ShardWithSlots>),
    /// Used for `WATCH`. If an ID is given, the receiver must still have the `WATCH` state saved
    /// under it. The receiver adds the new keys and saves the state again.
    Watches(Option<u64>),
    /// Used for a transaction. The receiver must still have the `WATCH` state saved under this ID,
    /// and the watched keys must be unchanged.
    Unchanged(u64),
}

impl CallPrecondition {
    /// Appends the condition to `body` as
    /// `[kind u8][length u16 LE][shards, or a number u64 LE, or nothing]`.
    fn encode(&self, body: &mut Vec<u8>) {
        let (kind, bytes): (u8, Vec<u8>) = match self {
            CallPrecondition::Leads(shards) => {
                (0, shards.iter().flat_map(ShardWithSlots::encode).collect())
            }
            CallPrecondition::Watches(number) => {
                (1, number.iter().flat_map(|it| it.to_le_bytes()).collect())
            }
            CallPrecondition::Unchanged(number) => (2, number.to_le_bytes().into()),
        };
        body.push(kind);
        body.extend((bytes.len() as u16).to_le_bytes());
        body.extend(bytes);
    }

    /// Reads a condition from the start of `rest`.
    fn decode(rest: &mut &[u8]) -> Option<CallPrecondition> {
        let (&[kind, low, high], after) = rest.split_first_chunk()?;
        let (bytes, after) = after.split_at_checked(u16::from_le_bytes([low, high]).into())?;
        *rest = after;
        let number = bytes.try_into().ok().map(u64::from_le_bytes);
        match kind {
            0 => Some(CallPrecondition::Leads(
                bytes.as_chunks().0.iter().map(ShardWithSlots::decode).collect(),
            )),
            1 => Some(CallPrecondition::Watches(number)),
            2 => number.map(CallPrecondition::Unchanged),
            _ => None,
        }
    }
}

/// A sequence of requests forwarded on behalf of one sender, who receives only the reply to the
/// last one.
#[derive(Clone, Debug)]
pub(crate) struct ForwardedRequests {
    /// The requests, encoded as RESP.
    requests: Vec<u8>,
    pub(super) protocol: Protocol,
    database: Database,
    /// The client's user name, or `None` for this node's internal requests.
    user: Option<Box<[u8]>>,
    pub(super) harm: RetrySafety,
    /// The number of leading reply lines to discard. The reply that follows them is returned to the
    /// sender.
    pub(super) skipped: usize,
    condition: Option<CallPrecondition>,
}

impl ForwardedRequests {
    /// Creates an internal request from this node, which runs with full permissions.
    pub fn from_node(database: Database, retry_safety: RetrySafety, requests: Vec<u8>) -> Self {
        ForwardedRequests {
            requests,
            protocol: Protocol::Two,
            database,
            user: None,
            harm: retry_safety,
            skipped: 0,
            condition: None,
        }
    }

    /// Creates a request on behalf of a client. The receiving node checks the user's permissions.
    pub fn from_client(
        user: &[u8],
        protocol: Protocol,
        database: Database,
        harm: RetrySafety,
        requests: Vec<u8>,
    ) -> Self {
        ForwardedRequests {
            requests,
            protocol,
            database,
            user: Some(user.into()),
            harm,
            skipped: 0,
            condition: None,
        }
    }

    pub(super) fn with_precondition(self, condition: CallPrecondition) -> Self {
        ForwardedRequests { condition: Some(condition), ..self }
    }

    /// Returns a copy with the same sender and options but different requests.
    pub(super) fn with_requests(&self, requests: Vec<u8>) -> Self {
        ForwardedRequests { requests, ..self.clone() }
    }

    /// Prepends the `earlier` requests, each of which must have a single-line reply.
    pub fn prepend_requests(mut self, earlier: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let last = std::mem::take(&mut self.requests);
        for request in earlier {
            self.requests.extend_from_slice(request.as_ref());
            self.skipped += 1;
        }
        self.requests.extend_from_slice(&last);
        self
    }

    /// Prepends `MULTI` and a transaction's queued commands to this request, which must be the
    /// transaction's `EXEC`.
    pub fn with_queued_commands(
        self,
        commands: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Self {
        let mut all = self.prepend_requests(commands);
        all.requests.splice(..0, cmd("MULTI").to_resp_bytes());
        all.skipped += 1;
        all
    }
}

/// Encodes requests for another node:
///
/// ```text
/// [CLIENT_REQUESTS u8][protocol u8][flags u8][database u16 LE][length u32 LE][user][condition][requests ...]
///                                             with flag 2      with flag 1          with flag 4
/// ```
///
/// The user is omitted for a node's internal requests, and the database is omitted if it is 0.
pub(super) fn encode(forwarded: &ForwardedRequests) -> Vec<u8> {
    let ForwardedRequests { database, user, condition, .. } = forwarded;
    let has_database = *database != Database::FIRST;
    let flags = u8::from(user.is_some()) * HAS_USER
        + u8::from(has_database) * HAS_DATABASE
        + u8::from(condition.is_some()) * HAS_CONDITION;
    let protocol = forwarded.protocol.version_number();
    let mut body = vec![CLIENT_REQUESTS, protocol.unsigned_abs() as u8, flags];
    if has_database {
        body.extend_from_slice(&database.0.to_le_bytes());
    }
    if let Some(user) = user {
        body.extend_from_slice(&(user.len() as u32).to_le_bytes());
        body.extend_from_slice(user);
    }
    condition.iter().for_each(|condition| condition.encode(&mut body));
    body.extend_from_slice(&forwarded.requests);
    body
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ReceivedRequests<'b> {
    pub protocol: Protocol,
    pub database: Database,
    pub user: Option<&'b [u8]>,
    pub condition: Option<CallPrecondition>,
    pub requests: &'b [u8],
}

/// Decodes the output of [`encode`] without its first byte.
pub(super) fn decode(body: &[u8]) -> Option<ReceivedRequests<'_>> {
    let (&[version, flags], mut rest) = body.split_first_chunk()?;
    let protocol = if version == 3 { Protocol::Three } else { Protocol::Two };
    let mut database = Database::FIRST;
    let mut user = None;
    if flags & HAS_DATABASE != 0 {
        let (number, after) = rest.split_first_chunk()?;
        (database, rest) = (Database(u16::from_le_bytes(*number)), after);
    }
    if flags & HAS_USER != 0 {
        let (length, after) = rest.split_first_chunk()?;
        let (name, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        (user, rest) = (Some(name), after);
    }
    let condition = match flags & HAS_CONDITION {
        0 => None,
        _ => Some(CallPrecondition::decode(&mut rest)?),
    };
    Some(ReceivedRequests { protocol, database, user, condition, requests: rest })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_and_the_database_of_a_client_go_with_its_requests() {
        let mut forwarded = ForwardedRequests {
            requests: b"PING\r\n".to_vec(),
            protocol: Protocol::Three,
            database: Database::FIRST,
            user: Some(b"ann"[..].into()),
            harm: RetrySafety::Twice,
            skipped: 0,
            condition: None,
        };
        let body = encode(&forwarded);
        let received = |database, user| {
            let protocol = Protocol::Three;
            let requests = &b"PING\r\n"[..];
            Some(ReceivedRequests { protocol, database, user, condition: None, requests })
        };
        assert_eq!(decode(&body[1..]), received(Database::FIRST, Some(b"ann")));
        assert_eq!(decode(&body[1..9]), None, "the user's name is cut off");
        forwarded.database = Database(7);
        assert_eq!(decode(&encode(&forwarded)[1..]), received(Database(7), Some(b"ann")));
        forwarded.user = None;
        assert_eq!(decode(&encode(&forwarded)[1..]), received(Database(7), None));
    }
}
