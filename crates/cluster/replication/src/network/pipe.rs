//! Pipes: messages of the layer above between two nodes, in both directions.
//!
//! A message in a pipe costs much less than `forward`, which is a call with headers and an answer.
//! Each pipe has a connection of its own, so that no snapshot delays it.
//!
//! Messages arrive in order and at most once. If one is lost, no later one arrives. A pipe that the
//! network has cut can stay silent, so its users need timeouts.

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _, future};
use tonic::{Status, Streaming};

use crate::proto::PipeMessage;

/// One direction of a pipe. It ends when the sender has no more messages, or the pipe breaks.
pub type Messages = BoxStream<'static, Bytes>;

pub(crate) fn encoded(messages: Messages) -> impl Stream<Item = PipeMessage> + Send {
    messages.map(|body| PipeMessage { body })
}

pub(crate) fn decoded(messages: Streaming<PipeMessage>) -> Messages {
    let body = |(): &mut (), message: Result<PipeMessage, Status>| {
        future::ready(message.ok().map(|message| message.body))
    };
    Box::pin(messages.scan((), body))
}
