//! TLS between nodes, using either the configured certificates or a random key generated at
//! startup.
//!
//! ```text
//!  Certificates ─▶ Tls ─▶ each new outgoing or incoming connection
//!        reload ────┘     (open connections keep their old certificates)
//! ```
//!
//! With random keys, TLS encrypts the connection but does not authenticate it, because peers accept
//! any key. In both cases, the [`handshake`](crate::security::handshake) then verifies that the
//! peer knows the cluster's secret.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_topology::status::UnreachableCause;
use parking_lot::RwLock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer,
    UnixTime,
};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, InvalidMessage,
    RootCertStore, ServerConfig, SignatureScheme,
};

/// The ALPN name of HTTP/2.
const HTTP2: &[u8] = b"h2";

/// A node's TLS certificates. Each side of a connection must present a certificate issued by a CA
/// that the other side trusts.
#[derive(Debug)]
pub struct Certificates {
    /// The trusted certificate authorities. There can be several while an authority is being
    /// rotated.
    pub authorities: Vec<CertificateDer<'static>>,
    /// This node's certificate, followed by the intermediate ones.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

/// The TLS configuration of connections between nodes. Clones share it.
#[derive(Clone)]
pub struct Tls {
    current: Arc<RwLock<Current>>,
    /// The name expected in peer certificates. If `None`, the host part of the peer's address is
    /// expected.
    peer_name: Option<String>,
}

#[derive(Clone)]
struct Current {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("peer_name", &self.peer_name).finish_non_exhaustive()
    }
}

impl Current {
    fn from_certificates(certificates: Certificates) -> Result<Current, Error> {
        let Certificates { authorities, chain, key } = certificates;
        let mut roots = RootCertStore::empty();
        for authority in authorities {
            roots.add(authority)?;
        }
        let roots = Arc::new(roots);
        let provider = Arc::new(crypto::ring::default_provider());
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(Arc::clone(&roots))
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider));
        let verifier = verifier.build().map_err(|error| Error::General(error.to_string()))?;
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)?;
        Ok(Current::for_http2(client, server))
    }

    /// Creates a configuration without certificates, using a random key that encrypts connections
    /// but does not authenticate nodes.
    fn with_random_key() -> Result<Current, Error> {
        let provider = Arc::new(crypto::ring::default_provider());
        let key = CertifiedKey::new(vec![], generate_key(&provider)?);
        let public = key.key.public_key().ok_or(Error::General("no public key".to_owned()))?;
        let key = CertifiedKey::new(vec![CertificateDer::from(public.to_vec())], key.key);
        let verifier = AnyKey(provider.signature_verification_algorithms);
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::new(key))));
        Ok(Current::for_http2(client, server))
    }

    fn for_http2(mut client: ClientConfig, mut server: ServerConfig) -> Current {
        client.alpn_protocols.push(HTTP2.to_vec());
        server.alpn_protocols.push(HTTP2.to_vec());
        Current { client: Arc::new(client), server: Arc::new(server) }
    }
}

/// Generates an Ed25519 key.
fn generate_key(provider: &CryptoProvider) -> Result<Arc<dyn rustls::sign::SigningKey>, Error> {
    // Per RFC 8410, the encoding is the algorithm identifier followed by the 32 key bytes.
    const PKCS8_HEAD: [u8; 16] =
        [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
    let mut encoded = [0; PKCS8_HEAD.len() + 32];
    encoded[..PKCS8_HEAD.len()].copy_from_slice(&PKCS8_HEAD);
    provider.secure_random.fill(&mut encoded[PKCS8_HEAD.len()..])?;
    let encoded = PrivatePkcs8KeyDer::from(encoded.to_vec());
    provider.key_provider.load_private_key(encoded.into())
}

/// Accepts every public key, and verifies only that the peer has the private key.
#[derive(Debug)]
struct AnyKey(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _key: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("nodes speak TLS 1.3 only".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(key.as_ref());
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl Tls {
    /// Returns the configured TLS settings, or falls back to a randomly generated key.
    ///
    /// # Errors
    /// Fails if the operating system cannot provide random numbers.
    pub(crate) fn configured_or_ephemeral(configured: Option<Tls>) -> Result<Tls, Error> {
        if let Some(configured) = configured {
            return Ok(configured);
        }
        let current = Arc::new(RwLock::new(Current::with_random_key()?));
        Ok(Tls { current, peer_name: None })
    }

    /// Creates a TLS configuration from certificates. Each peer's certificate must contain the name
    /// or address at which that peer is reached.
    ///
    /// # Errors
    /// Fails if the certificates are unusable.
    pub fn new(certificates: Certificates) -> Result<Tls, Error> {
        let current = Arc::new(RwLock::new(Current::from_certificates(certificates)?));
        Ok(Tls { current, peer_name: None })
    }

    /// Sets the name that every peer's certificate must contain.
    #[must_use]
    pub fn with_peer_name(mut self, name: &str) -> Tls {
        self.peer_name = Some(name.to_owned());
        self
    }

    /// Replaces the certificates for new connections. Open connections keep using the old ones.
    ///
    /// # Errors
    /// Fails if the certificates are unusable, in which case nothing changes.
    pub fn reload_certificates(&self, certificates: Certificates) -> Result<(), Error> {
        let current = Current::from_certificates(certificates)?;
        *self.current.write() = current;
        Ok(())
    }

    fn current(&self) -> Current {
        self.current.read().clone()
    }

    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        self.current().client
    }

    pub(crate) fn server_config(&self) -> Arc<ServerConfig> {
        self.current().server
    }

    pub(crate) fn peer_name(&self) -> Option<&str> {
        self.peer_name.as_deref()
    }
}

/// A failed TLS handshake. `cause` is shown in the cluster status, and `explanation` is written to
/// the log.
#[derive(Debug, thiserror::Error)]
#[error("{explanation}")]
pub(crate) struct TlsFailure {
    cause: UnreachableCause,
    explanation: String,
}

impl TlsFailure {
    pub(crate) fn from_error(error: &Error) -> TlsFailure {
        TlsFailure { cause: classify(error), explanation: explain(error) }
    }

    pub(crate) fn cause(&self) -> UnreachableCause {
        self.cause
    }
}

/// Classifies a failed TLS handshake from the point of view of the caller.
fn classify(error: &Error) -> UnreachableCause {
    match error {
        Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        ) => UnreachableCause::CertificateExpired,
        Error::InvalidCertificate(_) => UnreachableCause::CertificateRejected,
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            UnreachableCause::ObserverCertificateExpired
        }
        // The peer sends `DecryptError` if this node's certificate authority has the same name as
        // one that the peer trusts, but a different key.
        Error::AlertReceived(
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::DecryptError,
        ) => UnreachableCause::ObserverCertificateRejected,
        Error::PeerIncompatible(_)
        | Error::AlertReceived(
            AlertDescription::HandshakeFailure | AlertDescription::CertificateRequired,
        ) => UnreachableCause::TlsMismatch,
        Error::InvalidMessage(_) => UnreachableCause::NotANode,
        _ => UnreachableCause::Unknown,
    }
}

/// Describes a failed TLS handshake, and what to do about it.
fn explain(error: &Error) -> String {
    let expired = |when: String| {
        format!(
            "the peer's certificate expired{when}: renew its `peer-tls-cert-file` and reload there (SIGHUP)"
        )
    };
    match error {
        Error::InvalidCertificate(CertificateError::Expired) => expired(String::new()),
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            let at = std::time::UNIX_EPOCH + Duration::from_secs(not_after.as_secs());
            expired(format!(" on {}", httpdate::fmt_http_date(at)))
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "unknown authority of the peer's certificate: add it to this node's `peer-tls-ca-cert-file`".to_owned()
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the peer refuses this node's expired certificate: renew `peer-tls-cert-file` and reload (SIGHUP)"
                .to_owned()
        }
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the peer does not trust this node's certificate: add its authority to the peer's `peer-tls-ca-cert-file`".to_owned()
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the address is not the `--peer-addr` of a node, or the node runs an older version".to_owned()
        }
        Error::PeerIncompatible(_) | Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            "only one side uses certificates: set `peer-tls-cert-file` and the related settings on all nodes or \
             on none"
                .to_owned()
        }
        other => other.to_string(),
    }
}
