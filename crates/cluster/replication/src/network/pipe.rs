//! Pipes are bidirectional message streams between two nodes, for use by higher layers.
//!
//! Sending a message through a pipe is much cheaper than `forward`, which makes a full call with
//! headers and a response. Each pipe has its own connection, so that it is never delayed by a
//! snapshot.
//!
//! Messages arrive in order and at most once. If a message is lost, no later message arrives. A
//! pipe that is cut by a network failure may simply go silent, so its users need their own
//! timeouts.

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _, future};
use tonic::{Status, Streaming};

use crate::proto::PipeMessage;

/// One direction of a pipe. The stream ends when the sender has no more messages or the pipe
/// breaks.
pub type MessageStream = BoxStream<'static, Bytes>;

pub(crate) fn encode_stream(messages: MessageStream) -> impl Stream<Item = PipeMessage> + Send {
    messages.map(|body| PipeMessage { body })
}

pub(crate) fn decode_stream(messages: Streaming<PipeMessage>) -> MessageStream {
    let body = |(): &mut (), message: Result<PipeMessage, Status>| {
        future::ready(message.ok().map(|message| message.body))
    };
    Box::pin(messages.scan((), body))
}
