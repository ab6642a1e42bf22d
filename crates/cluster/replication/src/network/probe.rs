//! Listens on the peer address of a process that has not joined a cluster yet. This lets members
//! check that they can connect to the process, and lets other joining processes query its state.
//!
//! ```text
//!  new node ─── join request ───────────────────────────────▶ member
//!           ◀── test connection: TCP, TLS, authentication ───
//!           ◀── admission, or the reason the test failed ────
//! ```

use std::future::poll_fn;
use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::codegen::Service as _;
use tonic::codegen::http::Uri;
use tonic::{Request, Response, Status, Streaming};

use crate::error::Error;
use crate::network::diagnosis::not_in_cluster_status;
use crate::node::{SHUTDOWN_TIMEOUT, serve};
use crate::proto::{self, peer_server};
use crate::raft::timing::Timing;
use crate::security::acceptor::IncomingConnections;
use crate::security::connection::Connector;
use crate::security::identity::{IdentityHeaders, Incarnation, NO_NODE, PeerRejection};
use crate::security::secret::Secret;
use crate::security::tls::Tls;

/// Accepts connections at the peer address until it is stopped.
#[derive(Debug)]
pub struct ProbeListener {
    stop: watch::Sender<bool>,
    server: JoinHandle<()>,
}

impl ProbeListener {
    /// Starts listening on `listen`. `answer` is called with the body of each request made by
    /// [`send_join_request`](crate::send_join_request).
    ///
    /// # Errors
    /// Returns [`Error::Listen`] if TLS cannot be set up or the address cannot be bound.
    pub fn start(
        listen: SocketAddr,
        (tls, secret): (Option<Tls>, Secret),
        timing: Timing,
        incarnation: Incarnation,
        answer: Box<dyn Fn(Bytes) -> Bytes + Send + Sync>,
    ) -> BoxFuture<'static, Result<ProbeListener, Error>> {
        Box::pin(async move {
            let unusable = |cause: String| Error::Listen { address: listen.to_string(), cause };
            let tls =
                Tls::configured_or_ephemeral(tls).map_err(|error| unusable(error.to_string()))?;
            let socket = TcpListener::bind(listen).await;
            let socket = socket.map_err(|error| unusable(error.to_string()))?;
            let identity_headers = IdentityHeaders::for_joining_node(incarnation);
            let (stop, stopping) = watch::channel(false);
            let service = UnjoinedService { identity_headers, answer };
            let server =
                serve(IncomingConnections::new(socket, tls, secret, timing), service, stopping);
            Ok(ProbeListener { stop, server })
        })
    }

    /// Closes all connections, so that members reconnect to the node that takes over the address.
    /// Returns once the address is free again.
    pub async fn stop(mut self) {
        self.stop.send_replace(true);
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut self.server).await.is_err() {
            self.server.abort();
            // The error can be ignored, because it only reports that the task was aborted.
            let _ = self.server.await;
        }
    }
}

/// The gRPC service of a process that has not joined a cluster. It only responds to other processes
/// that have not joined one either.
struct UnjoinedService {
    identity_headers: IdentityHeaders,
    answer: Box<dyn Fn(Bytes) -> Bytes + Send + Sync>,
}

fn no_node<T>() -> Result<T, Status> {
    Err(not_in_cluster_status())
}

#[tonic::async_trait]
impl peer_server::Peer for UnjoinedService {
    async fn hello(
        &self,
        _: Request<proto::HelloRequest>,
    ) -> Result<Response<proto::HelloReply>, Status> {
        no_node()
    }

    type LinkStream = BoxStream<'static, Result<proto::Answers, Status>>;

    async fn link(
        &self,
        _: Request<Streaming<proto::Parcel>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        no_node()
    }

    async fn install_snapshot(
        &self,
        _: Request<Streaming<proto::SnapshotPart>>,
    ) -> Result<Response<proto::Answer>, Status> {
        no_node()
    }

    async fn forward(
        &self,
        _: Request<proto::ForwardRequest>,
    ) -> Result<Response<proto::ForwardReply>, Status> {
        no_node()
    }

    type PipeStream = BoxStream<'static, Result<proto::PipeMessage, Status>>;

    async fn pipe(
        &self,
        _: Request<Streaming<proto::PipeMessage>>,
    ) -> Result<Response<Self::PipeStream>, Status> {
        no_node()
    }

    async fn introduce(
        &self,
        request: Request<proto::ForwardRequest>,
    ) -> Result<Response<proto::ForwardReply>, Status> {
        self.identity_headers
            .verify_joining_node(request.metadata())
            .map_err(PeerRejection::into_status)?;
        let body = (self.answer)(request.into_inner().body);
        let mut response = Response::new(proto::ForwardReply { body });
        self.identity_headers.attach_identity(response.metadata_mut(), NO_NODE);
        Ok(response)
    }
}

/// Checks that the process at `address` is reachable by opening a connection and closing it again.
pub(crate) async fn probe(mut connector: Connector, address: &str) -> Result<(), Error> {
    let unreachable = |cause: String| Error::Unreachable { address: address.to_owned(), cause };
    let uri: Uri =
        format!("http://{address}").parse().map_err(|_| unreachable("invalid".into()))?;
    let ready = poll_fn(|context| connector.poll_ready(context)).await;
    ready.map_err(|error| unreachable(error.to_string()))?;
    connector.call(uri).await.map(drop).map_err(|error| {
        let causes = std::iter::successors(error.source(), |cause| cause.source());
        let text = causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"));
        unreachable(text)
    })
}
