//! The calls with which a follower moves the frames of its link. They use the connection between the
//! nodes, which is encrypted and authenticated.
//!
//! ```text
//!  call    [CLIENT_REQUESTS u8][0 u8][kind u8][link u64 LE][sequence u64 LE][frames]
//!  answer  [ACCEPTED u8][the link's number after `Open`; frames after `Receive`]
//! ```
//!
//! One `Send` and one `Receive` are in flight at a time. Each kind has its own sequence numbers, so
//! the leader detects a call that was lost or repeated. Any other answer is a refusal.

use std::time::Duration;

use bytes::Bytes;

use crate::cluster::CLIENT_REQUESTS;

/// The longest wait of `Receive` for frames. Then it returns none.
pub(super) const RECEIVE_WAIT: Duration = Duration::from_millis(500);
/// Time without a call or an answer after which a link has failed.
pub(super) const LINK_TIMEOUT: Duration = Duration::from_secs(3);

/// Stands where forwarded requests have the version of their protocol.
const TAG: u8 = 0;
const ACCEPTED: u8 = 0xFF;

/// The number of a link. The leader chooses it, and never uses it again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Open = 1,
    Send = 2,
    Receive = 3,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Call<'b> {
    pub kind: Kind,
    pub link: LinkId,
    pub sequence: u64,
    pub frames: &'b [u8],
}

/// Whether a message of another node, without its first byte, is a call.
pub(crate) fn is_call(body: &[u8]) -> bool {
    body.first() == Some(&TAG)
}

impl<'b> Call<'b> {
    pub fn encode(self) -> Bytes {
        let header = [CLIENT_REQUESTS, TAG, self.kind as u8];
        let (link, sequence) = (self.link.0.to_le_bytes(), self.sequence.to_le_bytes());
        [&header[..], &link, &sequence, self.frames].concat().into()
    }

    /// Decodes the output of [`encode`](Call::encode) without its first byte.
    pub fn decode(body: &'b [u8]) -> Option<Call<'b>> {
        let (&[TAG, kind], rest) = body.split_first_chunk()? else { return None };
        let kind =
            [Kind::Open, Kind::Send, Kind::Receive].into_iter().find(|it| *it as u8 == kind)?;
        let (link, rest) = rest.split_first_chunk()?;
        let (sequence, frames) = rest.split_first_chunk()?;
        let (link, sequence) = (LinkId(u64::from_le_bytes(*link)), u64::from_le_bytes(*sequence));
        Some(Call { kind, link, sequence, frames })
    }
}

/// The answer to a call that has succeeded.
pub(super) fn accept(payload: &[u8]) -> Bytes {
    [&[ACCEPTED], payload].concat().into()
}

/// The payload of an answer; `None` if the call was refused.
pub(super) fn accepted(answer: &Bytes) -> Option<Bytes> {
    (answer.first() == Some(&ACCEPTED)).then(|| answer.slice(1..))
}
