//! Encodes and parses requests and replies of the Redis protocol, for servers and clients. This
//! crate uses no sockets and no files.
//!
//! ```text
//!  client                                  server
//!  Command ──────────── request ─────────▶ Decoder ─▶ Args (borrowed from the bytes)
//!  Value ◀─ ReplyDecoder ── reply ──────── Reply
//!  Part ◀── a complete reply
//! ```
//!
//! The protocol is RESP, versions 2 and 3, as specified at
//! <https://redis.io/docs/latest/develop/reference/protocol-spec/>.

#![allow(missing_docs, reason = "only crates of this workspace use it")]

pub mod double;
pub mod integer;

mod ahead;
mod args;
mod command;
mod counted;
mod error_kind;
mod framing;
mod inline;
mod part;
mod reply;
mod reply_decoder;
mod request;
mod shared;
mod value;

#[cfg(test)]
mod tests;

pub use ahead::Ahead;
pub use args::{Args, Arguments, OwnedRequest};
pub use command::{Command, cmd};
pub use counted::{CountedItems, ItemsEnd};
pub use error_kind::{EXEC_ABORT_PREFIX, ErrorKind, ErrorReason, SEARCH_TIMEOUT};
pub use framing::is_one_reply;
pub use inline::{UnbalancedQuotes, split as split_inline};
pub use part::Part;
pub use reply::{Budget, Fragment, Mark, Protocol, Reply};
pub use reply_decoder::{ReadError, ReplyDecoder, ReplyError};
pub use request::{Caller, Decoded, Decoder, Limits, ProtocolError};
pub use shared::SharedRequest;
pub use value::{ErrorReply, Value};
