//! TLS: reads the files that the settings name, and reloads them.
//!
//! ```text
//!  tls-cert-file ─┐
//!  tls-key-file ──┼─▶ load ─▶ ServerConfig ─▶ SharedTls ─▶ new connections of clients
//!  tls-ca-cert-file                              ▲
//!                       SIGHUP, CONFIG SET ─ load ┤   old connections keep what they have
//!                                                ▼
//!  peer-tls-* ─────▶ load_peers ─▶ Certificates ─▶ PeerTls ─▶ new connections between nodes
//! ```
//!
//! # Invariant
//! New connections use files that were loaded together. If one of them is invalid, none is used.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aryavarth_connections::net::listener::SharedTls;
use aryavarth_replication::{Certificates, Tls as PeerTls};
use aryavarth_settings::{ClientCertificates, Config, TlsVersion, warn_if_public};
use parking_lot::RwLock;
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{InconsistentKeys, RootCertStore, ServerConfig, SupportedProtocolVersion, version};

pub mod expiry;
pub mod source;

use self::expiry::Expiries;

/// Why the TLS settings cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsProblem {
    /// The setting that names the file.
    pub setting: &'static str,
    /// The file.
    pub path: PathBuf,
    pub detail: String,
}

impl Display for TlsProblem {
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
    /// The expiry of the certificates.
    expiries: Expiries,
}

impl Tls {
    /// `clients` is `None` if there is no TLS for clients.
    pub fn new(clients: Option<Arc<ServerConfig>>) -> Tls {
        let clients = clients.map(|config| Arc::new(RwLock::new(config)));
        Tls { clients, peers: None, expiries: Expiries::default() }
    }

    /// Adds the configuration for connections between nodes.
    pub fn with_peers(self, peers: Option<PeerTls>) -> Tls {
        Tls { peers, ..self }
    }

    /// The configuration for listeners. It follows later changes.
    pub fn shared(&self) -> Option<SharedTls> {
        self.clients.clone()
    }

    /// Whether nodes talk to one another over TLS.
    pub fn secures_peers(&self) -> bool {
        self.peers.is_some()
    }

    /// Changes the configuration for new connections of clients.
    pub fn replace(&self, config: &Config, loaded: Arc<ServerConfig>) {
        if let Some(clients) = &self.clients {
            *clients.write() = loaded;
            tracing::info!("certificate for clients reloaded");
        }
        self.expiries.note_clients(config);
    }

    /// Changes the certificates for new connections between nodes.
    ///
    /// # Errors
    /// The file that is invalid. Nothing has changed then.
    pub fn renew_peers(&self, config: &Config, loaded: Certificates) -> Result<(), TlsProblem> {
        if let Some(peers) = &self.peers {
            peers.renew(loaded).map_err(|error| peer_problem(config, error))?;
            tracing::info!("peer certificates reloaded");
        }
        self.expiries.note_peers(config);
        Ok(())
    }

    /// Reloads the files for clients and those between nodes. Of each group, uses all or none.
    pub fn reload(&self, config: &Config) {
        let keep = |TlsProblem { setting, path, detail }: TlsProblem| {
            let file = path.display();
            tracing::error!(setting, %file, detail, "certificates not reloaded: the old ones stay in use");
        };
        match load(config) {
            Ok(Some(loaded)) => self.replace(config, loaded),
            Ok(None) => {}
            Err(problem) => keep(problem),
        }
        let renewed = load_peers(config).and_then(|loaded| match loaded {
            Some(loaded) if self.secures_peers() => self.renew_peers(config, loaded),
            _ => Ok(()),
        });
        renewed.unwrap_or_else(keep);
    }

    pub fn expiries(&self) -> &Expiries {
        &self.expiries
    }
}

/// A file, and the setting that names it.
#[derive(Clone, Copy)]
pub(crate) struct Named<'a> {
    pub setting: &'static str,
    pub path: &'a Path,
}

impl<'a> Named<'a> {
    pub(crate) fn of(setting: &'static str, path: Option<&'a PathBuf>) -> Named<'a> {
        Named { setting, path: path.map_or(Path::new(""), PathBuf::as_path) }
    }

    fn key(self) -> Result<PrivateKeyDer<'static>, TlsProblem> {
        warn_if_public(self.setting, self.path);
        PrivateKeyDer::from_pem_file(self.path)
            .map_err(|error| self.pem(error, "private key without a password"))
    }

    fn problem(self, detail: impl Display) -> TlsProblem {
        let setting = self.setting;
        let path = self.path.to_owned();
        TlsProblem { setting, path, detail: detail.to_string() }
    }

    fn pem(self, error: PemError, wanted: &str) -> TlsProblem {
        match error {
            PemError::Io(error) => self.problem(format!("cannot be read: {error}")),
            PemError::NoItemsFound => self.problem(format!("no {wanted} in PEM is in it")),
            other => self.problem(format!("not PEM: {other}")),
        }
    }

    fn roots(self) -> Result<RootCertStore, TlsProblem> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            let unusable =
                |error| self.problem(format!("holds a certificate that is not usable: {error}"));
            roots.add(certificate).map_err(unusable)?;
        }
        Ok(roots)
    }

    pub(crate) fn certificates(self) -> Result<Vec<CertificateDer<'static>>, TlsProblem> {
        let wrong = |error| self.pem(error, "certificate");
        let found = CertificateDer::pem_file_iter(self.path).map_err(wrong)?;
        let found = found.collect::<Result<Vec<_>, _>>().map_err(wrong)?;
        if found.is_empty() { Err(wrong(PemError::NoItemsFound)) } else { Ok(found) }
    }
}

/// The TLS configuration for clients; `None` without `tls-port`. An expired certificate is used
/// with a warning: clients decide whether to accept it, and no server would be worse.
///
/// # Errors
/// The file that is invalid.
pub fn load(config: &Config) -> Result<Option<Arc<ServerConfig>>, TlsProblem> {
    if config.tls_port == 0 {
        return Ok(None);
    }
    let certificate = Named::of("tls-cert-file", config.tls_cert_file.as_ref());
    let key = Named::of("tls-key-file", config.tls_key_file.as_ref());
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

/// Determines which of the two files is invalid.
fn unusable(certificate: Named<'_>, key: Named<'_>, error: rustls::Error) -> TlsProblem {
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

/// The certificates between nodes; `None` if these use no TLS.
///
/// # Errors
/// The file that is invalid.
pub fn load_peers(config: &Config) -> Result<Option<Certificates>, TlsProblem> {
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
            Err(TlsProblem { setting, path: PathBuf::new(), detail })
        }
    }
}

/// The TLS configuration between nodes, if the settings ask for it.
///
/// # Errors
/// The file that is invalid.
pub fn secure_peers(config: &Config) -> Result<Option<PeerTls>, TlsProblem> {
    let secured = load_peers(config)?.map(PeerTls::new).transpose();
    secured.map_err(|error| peer_problem(config, error))
}

fn peer_problem(config: &Config, error: rustls::Error) -> TlsProblem {
    let [certificate, key, _] = peer_files(config);
    unusable(certificate, key, error)
}

/// The certificate of the node, its key, and the authorities of other nodes.
fn peer_files(config: &Config) -> [Named<'_>; 3] {
    [
        Named::of("peer-tls-cert-file", config.peer_tls_cert_file.as_ref()),
        Named::of("peer-tls-key-file", config.peer_tls_key_file.as_ref()),
        Named::of("peer-tls-ca-cert-file", config.peer_tls_ca_cert_file.as_ref()),
    ]
}

fn versions(config: &Config) -> Vec<&'static SupportedProtocolVersion> {
    let known = |spoken: &TlsVersion| match spoken {
        TlsVersion::V12 => &version::TLS12,
        TlsVersion::V13 => &version::TLS13,
    };
    config.tls_protocols.iter().map(known).collect()
}

/// Verifies the certificates of clients.
fn verifier(config: &Config) -> Result<Arc<dyn ClientCertVerifier>, TlsProblem> {
    if config.tls_auth_clients == ClientCertificates::No {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let authority = Named::of("tls-ca-cert-file", config.tls_ca_cert_file.as_ref());
    let roots = authority.roots()?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    if config.tls_auth_clients == ClientCertificates::Optional {
        builder = builder.allow_unauthenticated();
    }
    builder.build().map_err(|error| authority.problem(error))
}
