//! The wire format of a link, which interleaves the frames of many tunnels. Each frame has this
//! layout:
//!
//! ```text
//!  [kind u8][tunnel u64 LE][length u32 LE][payload]
//! ```

/// Identifies a tunnel within its link. IDs are assigned by the follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TunnelId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frame<'b> {
    /// Opens a tunnel, and carries the encoded state of the client's session.
    Open(&'b [u8]),
    /// Carries raw request or reply bytes.
    Data(&'b [u8]),
    /// Grants flow control credit: the sender has consumed this many bytes and can accept that many
    /// more.
    Credit(u32),
    /// The sender will write no more data, but is still reading.
    Finish,
    /// The sender has closed its end.
    Close,
}

impl<'b> Frame<'b> {
    pub fn encode(self, tunnel: TunnelId, into: &mut Vec<u8>) {
        let credit;
        let (kind, payload): (u8, &[u8]) = match self {
            Frame::Open(session) => (1, session),
            Frame::Data(bytes) => (2, bytes),
            Frame::Credit(bytes) => {
                credit = bytes.to_le_bytes();
                (3, &credit)
            }
            Frame::Finish => (4, &[]),
            Frame::Close => (5, &[]),
        };
        into.push(kind);
        into.extend_from_slice(&tunnel.0.to_le_bytes());
        into.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        into.extend_from_slice(payload);
    }

    /// Decodes the first frame in `bytes` and advances past it. Returns `None` if it is malformed.
    pub fn decode_next(bytes: &mut &'b [u8]) -> Option<(TunnelId, Frame<'b>)> {
        let (kind, rest) = bytes.split_first()?;
        let (tunnel, rest) = rest.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (payload, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let frame = match kind {
            1 => Frame::Open(payload),
            2 => Frame::Data(payload),
            3 => Frame::Credit(u32::from_le_bytes(payload.try_into().ok()?)),
            4 => Frame::Finish,
            5 => Frame::Close,
            _ => return None,
        };
        *bytes = rest;
        Some((TunnelId(u64::from_le_bytes(*tunnel)), frame))
    }
}
