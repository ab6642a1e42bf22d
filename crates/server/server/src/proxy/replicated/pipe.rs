//! Carries the frames of a link over an encrypted and authenticated pipe between two nodes.
//!
//! Each message contains only whole frames. An empty message is a heartbeat.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_connections::net::tunnel::{LinkEvents, TunnelLink};
use aryavarth_replication::{MessageStream, Timeout, Timing};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::time::timeout;

/// Time without frames after which a heartbeat is sent.
const HEARTBEAT: Duration = Duration::from_millis(200);
/// How long a link may go without a message before it is considered to have failed.
pub(super) const LINK_TIMEOUT: Timeout = Timeout::from_secs(3);

/// Returns the stream of messages to send to the other node, which ends when the link is closed.
pub(super) fn outgoing_messages(link: Arc<TunnelLink>) -> MessageStream {
    Box::pin(stream::unfold(link, |link| async move {
        let frames = timeout(HEARTBEAT, link.next_message()).await.unwrap_or(Some(Vec::new()))?;
        Some((Bytes::from(frames), link))
    }))
}

/// Waits for a message from the other node and passes it to the link. Returns `None` if the link
/// has failed.
pub(super) async fn receive(
    link: &Arc<TunnelLink>,
    incoming: &mut MessageStream,
    timing: Timing,
) -> Option<LinkEvents> {
    link.receive(&timeout(timing.scale(LINK_TIMEOUT), incoming.next()).await.ok()??)
}
