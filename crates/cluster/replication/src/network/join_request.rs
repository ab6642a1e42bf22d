//! The join request. A process that is not yet a node sends it to an existing member in order to be
//! admitted to the cluster.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::error::{Error, Result};
use crate::network::peers::{Peers, TrafficClass, error_from_status};
use crate::proto;
use crate::raft::timing::{Timeout, Timing};
use crate::security::connection::Connector;
use crate::security::identity::{Identity, IdentityHeaders, Incarnation, NO_NODE};
use crate::security::secret::Secret;
use crate::security::tls::Tls;

#[derive(Clone, Debug)]
pub struct JoinRequest {
    /// The identity of the data directory.
    pub incarnation: Incarnation,
    /// The cluster's secret.
    pub secret: Secret,
    /// The TLS configuration, or `None` to use a randomly generated key.
    pub tls: Option<Tls>,
    /// The local address of the connection.
    pub from: IpAddr,
    pub timing: Timing,
    pub within: Timeout,
}

/// Sends `body` to the member at `address`, and returns that member's identity and response.
///
/// # Errors
/// Returns [`Error::Refused`] if either side rejects the other, [`Error::Unreachable`] if the
/// member cannot be reached, and [`Error::Unanswered`] if no response arrives. In the last case,
/// `body` may have been delivered.
pub fn send_join_request<'a>(
    join_request: JoinRequest,
    address: &'a str,
    body: Bytes,
) -> BoxFuture<'a, Result<(Identity, Bytes)>> {
    Box::pin(async move {
        let JoinRequest { incarnation, secret, tls, from, timing, within } = join_request;
        let identity_headers = Arc::new(IdentityHeaders::for_joining_node(incarnation));
        let tls = Tls::configured_or_ephemeral(tls).map_err(|error| Error::Unreachable {
            address: address.to_owned(),
            cause: error.to_string(),
        })?;
        let connector = Connector::new(from, tls, secret, timing);
        let peers = Peers::new(Arc::clone(&identity_headers), timing, from, connector);
        let mut client = peers.client(NO_NODE, address, TrafficClass::Light)?;
        let asked = client.introduce(proto::ForwardRequest { body });
        let reply = tokio::time::timeout(timing.scale(within), asked).await.map_err(|_| {
            Error::Unanswered { address: address.to_owned(), cause: "timeout".into() }
        })?;
        let reply = reply.map_err(|status| error_from_status(address, &status))?;
        let host = identity_headers.verify_responder_identity(reply.metadata())?;
        Ok((host, reply.into_inner().body))
    })
}
