//! Moves the frames of a link through a pipe between two nodes, which is encrypted and authenticated.
//!
//! Each message has whole frames. One without any is a heartbeat.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_connections::net::tunnel::{Link, Received};
use aryavarth_replication::{Messages, Timeout, Timing};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::time::timeout;

/// Time without frames after which a heartbeat is sent.
const HEARTBEAT: Duration = Duration::from_millis(200);
/// Time without a message after which a link has failed.
pub(super) const LINK_TIMEOUT: Timeout = Timeout::from_secs(3);

/// The messages for the other node, until the link is closed.
pub(super) fn outgoing(link: Arc<Link>) -> Messages {
    Box::pin(stream::unfold(link, |link| async move {
        let frames = timeout(HEARTBEAT, link.next_message()).await.unwrap_or(Some(Vec::new()))?;
        Some((Bytes::from(frames), link))
    }))
}

/// Waits for a message of the other node, and gives it to the link. `None` if the link has failed.
pub(super) async fn receive(
    link: &Arc<Link>,
    incoming: &mut Messages,
    timing: Timing,
) -> Option<Received> {
    link.receive(&timeout(timing.of(LINK_TIMEOUT), incoming.next()).await.ok()??)
}
