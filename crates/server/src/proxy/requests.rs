//! Requests that a node forwards, and their bytes between nodes.

use aryavarth_cluster::CLIENT_REQUESTS;
use aryavarth_resp::{Protocol, cmd};
use aryavarth_topology::Database;

const HAS_USER: u8 = 1;
const HAS_DATABASE: u8 = 2;
/// The body for [`recall_waiting`]: a protocol, a flag of its own, and no requests.
pub(super) const RECALL: &[u8] = &[2, 8];

/// Whether a request may be sent twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    /// The request only reads.
    None,
    /// The request may write.
    Twice,
}

/// Requests of one sender, who gets the reply to the last one.
#[derive(Clone, Debug)]
pub(crate) struct ForwardedRequests {
    /// In the bytes of the protocol.
    requests: Vec<u8>,
    protocol: Protocol,
    database: Database,
    /// The user of the client; `None` for requests of this node itself.
    user: Option<Box<[u8]>>,
    pub(super) harm: Harm,
    /// Lines of the replies to skip before the one for the sender.
    pub(super) skipped: usize,
}

impl ForwardedRequests {
    /// A request of this node itself, which has all permissions.
    pub fn of_node(database: Database, harm: Harm, requests: Vec<u8>) -> Self {
        ForwardedRequests {
            requests,
            protocol: Protocol::Two,
            database,
            user: None,
            harm,
            skipped: 0,
        }
    }

    /// A request of a client. The other node checks the permissions of its user.
    pub fn of_client(
        user: &[u8],
        protocol: Protocol,
        database: Database,
        harm: Harm,
        requests: Vec<u8>,
    ) -> Self {
        ForwardedRequests {
            requests,
            protocol,
            database,
            user: Some(user.into()),
            harm,
            skipped: 0,
        }
    }

    /// Puts other requests first. The reply to each one must be a single line.
    pub fn after(mut self, earlier: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let last = std::mem::take(&mut self.requests);
        for request in earlier {
            self.requests.extend_from_slice(request.as_ref());
            self.skipped += 1;
        }
        self.requests.extend_from_slice(&last);
        self
    }

    /// Puts `MULTI` and the commands of a transaction before the request, which is `EXEC`.
    pub fn after_queueing(self, commands: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut all = self.after(commands);
        all.requests.splice(..0, cmd("MULTI").packed());
        all.skipped += 1;
        all
    }
}

/// Encodes requests for another node:
///
/// ```text
/// [CLIENT_REQUESTS u8][protocol u8][flags u8][database u16 LE][length u32 LE][user][requests ...]
///                                             with flag 2      with flag 1
/// ```
///
/// The node's own requests have no user, and those about database 0 name no database.
pub(super) fn encode(forwarded: &ForwardedRequests) -> Vec<u8> {
    let ForwardedRequests { database, user, .. } = forwarded;
    let has_database = *database != Database::FIRST;
    let flags = u8::from(user.is_some()) * HAS_USER + u8::from(has_database) * HAS_DATABASE;
    let protocol = forwarded.protocol.number();
    let mut body = vec![CLIENT_REQUESTS, protocol.unsigned_abs() as u8, flags];
    if has_database {
        body.extend_from_slice(&database.0.to_le_bytes());
    }
    if let Some(user) = user {
        body.extend_from_slice(&(user.len() as u32).to_le_bytes());
        body.extend_from_slice(user);
    }
    body.extend_from_slice(&forwarded.requests);
    body
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Received<'b> {
    pub protocol: Protocol,
    pub database: Database,
    pub user: Option<&'b [u8]>,
    pub requests: &'b [u8],
}

/// Decodes the output of [`encode`] without its first byte.
pub(super) fn decode(body: &[u8]) -> Option<Received<'_>> {
    let (&[version, flags], mut rest) = body.split_first_chunk()?;
    let protocol = if version == 3 { Protocol::Three } else { Protocol::Two };
    let (mut database, mut user) = (Database::FIRST, None);
    if flags & HAS_DATABASE != 0 {
        let (number, after) = rest.split_first_chunk()?;
        (database, rest) = (Database(u16::from_le_bytes(*number)), after);
    }
    if flags & HAS_USER != 0 {
        let (length, after) = rest.split_first_chunk()?;
        let (name, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        (user, rest) = (Some(name), after);
    }
    Some(Received { protocol, database, user, requests: rest })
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
            harm: Harm::Twice,
            skipped: 0,
        };
        let body = encode(&forwarded);
        let received = |database, user| {
            let (protocol, requests) = (Protocol::Three, &b"PING\r\n"[..]);
            Some(Received { protocol, database, user, requests })
        };
        assert_eq!(decode(&body[1..]), received(Database::FIRST, Some(b"ann")));
        assert_eq!(decode(&body[1..9]), None, "the user's name is cut off");
        forwarded.database = Database(7);
        assert_eq!(decode(&encode(&forwarded)[1..]), received(Database(7), Some(b"ann")));
        forwarded.user = None;
        assert_eq!(decode(&encode(&forwarded)[1..]), received(Database(7), None));
    }
}
