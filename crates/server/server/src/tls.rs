//! Loads and reloads the TLS certificates and keys named in the settings.
//!
//! ```text
//!  tls-cert-file ─┐
//!  tls-key-file ──┼─▶ load ─▶ ServerConfig ─▶ SharedTls ─▶ new client connections
//!  tls-ca-cert-file                              ▲
//!                       SIGHUP, CONFIG SET ─ load ┤   existing connections are unaffected
//!                                                ▼
//!  peer-tls-* ─▶ load_peer_certificates ─────▶ PeerTls ─▶ new connections between nodes
//! ```
//!
//! # Invariant
//! New connections always use a set of files that were loaded together. If any file in a set is
//! invalid, none of them takes effect.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aryavarth_connections::net::listener::SharedTls;
use aryavarth_replication::{Certificates, Tls as PeerTls};
use aryavarth_settings::{ClientCertificatePolicy, Config, TlsVersion, warn_if_world_readable};
use parking_lot::RwLock;
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{InconsistentKeys, RootCertStore, ServerConfig, SupportedProtocolVersion, version};

pub mod expiry;
pub mod source;

use self::expiry::CertificateExpiries;

/// Why the TLS settings cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfigError {
    /// The setting that refers to the invalid file.
    pub setting: &'static str,
    /// The path of the invalid file, which is empty if the setting is missing.
    pub path: PathBuf,
    pub detail: String,
}

impl Display for TlsConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path == Path::new("") {
            true => f.write_str(&self.detail),
            false => write!(f, "{}: {}", self.path.display(), self.detail),
        }
    }
}

/// The TLS configurations in use.
pub struct Tls {
    clients: Option<SharedTls>,
    peers: Option<PeerTls>,
    /// The expiration times of the loaded certificates.
    expiries: CertificateExpiries,
}

impl Tls {
    /// Creates the TLS state. `client_tls` is `None` if TLS is disabled for client connections.
    pub fn new(client_tls: Option<Arc<ServerConfig>>) -> Tls {
        let client_tls = client_tls.map(|config| Arc::new(RwLock::new(config)));
        Tls { clients: client_tls, peers: None, expiries: CertificateExpiries::default() }
    }

    /// Adds the configuration for connections between nodes.
    pub fn with_peer_tls(self, peers: Option<PeerTls>) -> Tls {
        Tls { peers, ..self }
    }

    /// Returns the configuration handle for listeners, which reflects later reloads.
    pub fn shared_config(&self) -> Option<SharedTls> {
        self.clients.clone()
    }

    /// Returns whether connections between nodes use TLS.
    pub fn is_peer_tls_enabled(&self) -> bool {
        self.peers.is_some()
    }

    /// Replaces the TLS configuration for new client connections.
    pub fn replace_server_config(&self, config: &Config, loaded: Arc<ServerConfig>) {
        if let Some(clients) = &self.clients {
            *clients.write() = loaded;
            tracing::info!("certificate for clients reloaded");
        }
        self.expiries.track_client_certificates(config);
    }

    /// Replaces the certificates for new connections between nodes.
    ///
    /// # Errors
    /// Fails without changing anything if a file is invalid. The error identifies the file.
    pub fn replace_peer_certificates(
        &self,
        config: &Config,
        loaded: Certificates,
    ) -> Result<(), TlsConfigError> {
        if let Some(peers) = &self.peers {
            peers.reload_certificates(loaded).map_err(|error| peer_problem(config, error))?;
            tracing::info!("peer certificates reloaded");
        }
        self.expiries.track_peer_certificates(config);
        Ok(())
    }

    /// Reloads the TLS files for client and peer connections. Each of the two sets is applied
    /// completely or not at all.
    pub fn reload(&self, config: &Config) {
        let keep = |TlsConfigError { setting, path, detail }: TlsConfigError| {
            let file = path.display();
            tracing::error!(setting, %file, detail, "certificates not reloaded: the old ones stay in use");
        };
        match load(config) {
            Ok(Some(loaded)) => self.replace_server_config(config, loaded),
            Ok(None) => {}
            Err(problem) => keep(problem),
        }
        let renewed = load_peer_certificates(config).and_then(|loaded| match loaded {
            Some(loaded) if self.is_peer_tls_enabled() => {
                self.replace_peer_certificates(config, loaded)
            }
            _ => Ok(()),
        });
        renewed.unwrap_or_else(keep);
    }

    pub fn certificate_expiries(&self) -> &CertificateExpiries {
        &self.expiries
    }
}

/// The path of a TLS file, along with the name of its setting for use in error messages.
#[derive(Clone, Copy)]
pub(crate) struct TlsFile<'a> {
    pub setting: &'static str,
    pub path: &'a Path,
}

impl<'a> TlsFile<'a> {
    pub(crate) fn from_setting(setting: &'static str, path: Option<&'a PathBuf>) -> TlsFile<'a> {
        TlsFile { setting, path: path.map_or(Path::new(""), PathBuf::as_path) }
    }

    fn key(self) -> Result<PrivateKeyDer<'static>, TlsConfigError> {
        warn_if_world_readable(self.setting, self.path);
        PrivateKeyDer::from_pem_file(self.path)
            .map_err(|error| self.pem(error, "private key without a password"))
    }

    fn problem(self, detail: impl Display) -> TlsConfigError {
        let setting = self.setting;
        let path = self.path.to_owned();
        TlsConfigError { setting, path, detail: detail.to_string() }
    }

    fn pem(self, error: PemError, wanted: &str) -> TlsConfigError {
        match error {
            PemError::Io(error) => self.problem(format!("cannot be read: {error}")),
            PemError::NoItemsFound => self.problem(format!("no {wanted} in PEM is in it")),
            other => self.problem(format!("not PEM: {other}")),
        }
    }

    fn roots(self) -> Result<RootCertStore, TlsConfigError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            let unusable =
                |error| self.problem(format!("holds a certificate that is not usable: {error}"));
            roots.add(certificate).map_err(unusable)?;
        }
        Ok(roots)
    }

    pub(crate) fn certificates(self) -> Result<Vec<CertificateDer<'static>>, TlsConfigError> {
        let wrong = |error| self.pem(error, "certificate");
        let found = CertificateDer::pem_file_iter(self.path).map_err(wrong)?;
        let found = found.collect::<Result<Vec<_>, _>>().map_err(wrong)?;
        if found.is_empty() { Err(wrong(PemError::NoItemsFound)) } else { Ok(found) }
    }
}

/// Loads the TLS configuration for clients, or returns `None` if `tls-port` is not set. An expired
/// certificate only causes a warning, because clients can decide whether to accept it and refusing
/// to start would be worse.
///
/// # Errors
/// Fails if a certificate or key file is invalid. The error identifies the file.
pub fn load(config: &Config) -> Result<Option<Arc<ServerConfig>>, TlsConfigError> {
    if config.tls_port == 0 {
        return Ok(None);
    }
    let certificate = TlsFile::from_setting("tls-cert-file", config.tls_cert_file.as_ref());
    let key = TlsFile::from_setting("tls-key-file", config.tls_key_file.as_ref());
    let chain = certificate.certificates()?;
    let secret = key.key()?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(config))
        .map_err(|error| certificate.problem(error))?
        .with_client_cert_verifier(verifier(config)?);
    let built = builder.with_single_cert(chain, secret);
    Ok(Some(Arc::new(built.map_err(|error| unusable(certificate, key, error))?)))
}

/// Attributes a `rustls` error to either the certificate file or the key file.
fn unusable(certificate: TlsFile<'_>, key: TlsFile<'_>, error: rustls::Error) -> TlsConfigError {
    match error {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            key.problem(format!("not the key of the certificate in {}", certificate.path.display()))
        }
        rustls::Error::InvalidCertificate(error) => {
            certificate.problem(format!("not a usable certificate: {error}"))
        }
        other => key.problem(format!("not a usable key: {other}")),
    }
}

/// Loads the certificates for connections between nodes, or returns `None` if peer TLS is not
/// configured.
///
/// # Errors
/// Fails if a file is invalid or only some of the three files are configured.
pub fn load_peer_certificates(config: &Config) -> Result<Option<Certificates>, TlsConfigError> {
    let [certificate, key, authority] = peer_files(config);
    match [certificate, key, authority].map(|file| file.path != Path::new("")) {
        [true, true, true] => Ok(Some(Certificates {
            authorities: authority.certificates()?,
            chain: certificate.certificates()?,
            key: key.key()?,
        })),
        [false, false, false] => Ok(None),
        given => {
            let names = [certificate.setting, key.setting, authority.setting];
            let missing = given.iter().zip(names).find(|(is_given, _)| !**is_given);
            let setting = missing.map_or(certificate.setting, |(_, name)| name);
            let detail = format!("not set: give {}, or none of them", names.join(", "));
            Err(TlsConfigError { setting, path: PathBuf::new(), detail })
        }
    }
}

/// Builds the TLS configuration for connections between nodes, or returns `None` if peer TLS is not
/// configured.
///
/// # Errors
/// Fails if a certificate or key file is invalid. The error identifies the file.
pub fn build_peer_tls(config: &Config) -> Result<Option<PeerTls>, TlsConfigError> {
    let secured = load_peer_certificates(config)?.map(PeerTls::new).transpose();
    secured.map_err(|error| peer_problem(config, error))
}

fn peer_problem(config: &Config, error: rustls::Error) -> TlsConfigError {
    let [certificate, key, _] = peer_files(config);
    unusable(certificate, key, error)
}

/// Returns the peer TLS files: this node's certificate, its key, and the CA bundle for verifying
/// other nodes.
fn peer_files(config: &Config) -> [TlsFile<'_>; 3] {
    [
        TlsFile::from_setting("peer-tls-cert-file", config.peer_tls_cert_file.as_ref()),
        TlsFile::from_setting("peer-tls-key-file", config.peer_tls_key_file.as_ref()),
        TlsFile::from_setting("peer-tls-ca-cert-file", config.peer_tls_ca_cert_file.as_ref()),
    ]
}

fn versions(config: &Config) -> Vec<&'static SupportedProtocolVersion> {
    let known = |spoken: &TlsVersion| match spoken {
        TlsVersion::V12 => &version::TLS12,
        TlsVersion::V13 => &version::TLS13,
    };
    config.tls_protocols.iter().map(known).collect()
}

/// Builds the client certificate verifier selected by `tls-auth-clients`.
fn verifier(config: &Config) -> Result<Arc<dyn ClientCertVerifier>, TlsConfigError> {
    if config.tls_auth_clients == ClientCertificatePolicy::No {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let authority = TlsFile::from_setting("tls-ca-cert-file", config.tls_ca_cert_file.as_ref());
    let roots = authority.roots()?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    if config.tls_auth_clients == ClientCertificatePolicy::Optional {
        builder = builder.allow_unauthenticated();
    }
    builder.build().map_err(|error| authority.problem(error))
}
