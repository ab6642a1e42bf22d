//! Encrypted connections between nodes that have proven that they know the cluster's secret.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};
use tonic::codegen::{Service, StdError, http::Uri};
use tonic::transport::server::Connected;

use crate::raft::timing::Timing;
use crate::security::handshake;
use crate::security::identity::PeerRejection;
use crate::security::secret::Secret;
use crate::security::tls::{Tls, TlsFailure};

/// A connection whose handshake has succeeded.
pub(crate) struct SecureStream(Box<TlsStream<TcpStream>>);

impl SecureStream {
    pub fn new(stream: TlsStream<TcpStream>) -> SecureStream {
        SecureStream(Box::new(stream))
    }

    fn stream(self: Pin<&mut Self>) -> Pin<&mut TlsStream<TcpStream>> {
        Pin::new(&mut *self.get_mut().0)
    }
}

/// Replaces a TLS error with one that explains the cause to operators.
pub(crate) fn explain_tls_error(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match inner.map(TlsFailure::from_error) {
        Some(failure) => io::Error::new(error.kind(), failure),
        None => error,
    }
}

impl AsyncRead for SecureStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream().poll_read(context, into).map_err(explain_tls_error)
    }
}

impl AsyncWrite for SecureStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(context)
    }
}

impl Connected for SecureStream {
    type ConnectInfo = ();

    fn connect_info(&self) -> Self::ConnectInfo {}
}

/// Opens connections to peers.
#[derive(Clone)]
pub(crate) struct Connector {
    tcp: HttpConnector,
    tls: Tls,
    secret: Secret,
}

impl Connector {
    /// Creates a connector whose connections originate from `local_address`.
    pub fn new(local_address: IpAddr, tls: Tls, secret: Secret, timing: Timing) -> Connector {
        let mut tcp = HttpConnector::new();
        tcp.set_connect_timeout(Some(Duration::from_millis(timing.connect)));
        tcp.set_nodelay(true);
        tcp.set_local_address(Some(local_address));
        Connector { tcp, tls, secret }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<SecureStream>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Self::Response, StdError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let host = to.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let Connector { mut tcp, tls, secret } = self.clone();
        Box::pin(async move {
            let name = ServerName::try_from(tls.peer_name().map_or(host, str::to_owned))?;
            // Try each secret on a new connection, because the peer closes the connection when
            // authentication fails.
            let keys = secret.keys();
            for key in keys.iter() {
                poll_fn(|context| tcp.poll_ready(context)).await?;
                let socket = tcp.call(to.clone()).await?.into_inner();
                let connected =
                    TlsConnector::from(tls.client_config()).connect(name.clone(), socket).await;
                let mut stream = connected.map_err(explain_tls_error)?;
                // If the peer rejects this node's certificate, the error occurs only here, at the
                // first read.
                match handshake::authenticate_as_client(&mut stream, key).await {
                    Ok(()) => return Ok(TokioIo::new(SecureStream::new(stream.into()))),
                    Err(error)
                        if PeerRejection::from_io_error(&error)
                            == Some(PeerRejection::WrongSecret) => {}
                    Err(error) => return Err(StdError::from(explain_tls_error(error))),
                }
            }
            Err(StdError::from(handshake::wrong_secret_error()))
        })
    }
}
