//! Encodes and parses requests and replies in the Redis protocol, for both servers and clients.
//!
//! The crate works on byte buffers and opens no sockets or files. Because the network can split a
//! message anywhere, both decoders are incremental: given half a request, the decoder remembers its
//! position and resumes there when more bytes arrive. A parsed request borrows its arguments from
//! the receive buffer, and replies are encoded directly into the output buffer.
//!
//! ```text
//!  client                                  server
//!  Command ──────────── request ─────────▶ Decoder ─▶ Args (borrowed from the bytes)
//!  Value ◀─ ReplyDecoder ── reply ──────── Reply
//!  ReplyToken ◀── a complete reply
//! ```
//!
//! The protocol is RESP, versions 2 and 3, as specified at
//! <https://redis.io/docs/latest/develop/reference/protocol-spec/>.

#![allow(missing_docs, reason = "only crates of this workspace use it")]

pub mod double;
pub mod integer;

mod args;
mod command;
mod counted;
mod error_kind;
mod framing;
mod inline;
mod lookahead;
mod part;
mod reply;
mod reply_decoder;
mod request;
mod shared;
mod value;

#[cfg(test)]
mod tests;

pub use args::{Args, Arguments, OwnedRequest};
pub use command::{Command, cmd};
pub use counted::{ItemsSavepoint, ReplyItemBuffer};
pub use error_kind::{EXEC_ABORT_PREFIX, ErrorKind, ErrorReason, SEARCH_TIMEOUT};
pub use framing::is_single_reply;
pub use inline::{UnbalancedQuotes, split_arguments as split_inline};
pub use lookahead::RequestLookahead;
pub use part::ReplyToken;
pub use reply::{BufferBudget, Protocol, Reply, ReplyFragment, ReplySavepoint};
pub use reply_decoder::{ReadError, ReplyDecoder, ReplyError};
pub use request::{DecodeOutcome, Decoder, Limits, LoginStatus, ProtocolError};
pub use shared::SharedRequest;
pub use value::{ErrorReply, Value};
