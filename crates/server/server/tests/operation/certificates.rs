//! Helpers that generate TLS certificates for a test.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};

use super::service::write;

/// A self-signed certificate authority that issues test certificates.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    pub pem: String,
}

/// A certificate and its private key, both PEM-encoded.
#[derive(Clone)]
pub struct Identity {
    pub certificate: String,
    pub key: String,
}

impl CertificateAuthority {
    pub fn new() -> CertificateAuthority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        CertificateAuthority { issuer: Issuer::new(params, key), pem }
    }

    /// Issues a certificate for `localhost` and `127.0.0.1`.
    pub fn issue_certificate(&self) -> Identity {
        self.sign_params(CertificateAuthority::params())
    }

    /// Issues a certificate that expired long ago.
    pub fn issue_expired_certificate(&self) -> Identity {
        let mut params = CertificateAuthority::params();
        params.not_before = rcgen::date_time_ymd(2019, 1, 1);
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        self.sign_params(params)
    }

    fn params() -> CertificateParams {
        CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap()
    }

    fn sign_params(&self, params: CertificateParams) -> Identity {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().pem();
        Identity { certificate, key: key.serialize_pem() }
    }
}

impl Identity {
    /// Returns the certificate in DER encoding, as it is presented in a TLS handshake.
    pub fn der(&self) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(self.certificate.as_bytes()).unwrap()
    }
}

/// A temporary directory with the certificate, key and CA files for a server.
pub struct TlsTestFiles {
    directory: tempfile::TempDir,
}

impl TlsTestFiles {
    /// Writes the TLS files for a server that presents `identity` and verifies clients against
    /// `authority`.
    pub fn new(identity: &Identity, authority: &CertificateAuthority) -> TlsTestFiles {
        let files = TlsTestFiles { directory: tempfile::tempdir().unwrap() };
        files.write_identity(identity);
        write(&files.ca_path(), &authority.pem);
        files
    }

    /// Overwrites the certificate and key files with `identity`.
    pub fn write_identity(&self, identity: &Identity) {
        write(&self.certificate_path(), &identity.certificate);
        write(&self.key_path(), &identity.key);
    }

    pub fn certificate_path(&self) -> PathBuf {
        self.directory.path().join("server.crt")
    }

    pub fn key_path(&self) -> PathBuf {
        self.directory.path().join("server.key")
    }

    pub fn ca_path(&self) -> PathBuf {
        self.directory.path().join("ca.crt")
    }

    /// Returns the server settings that point to these files, followed by `extra_settings`.
    pub fn settings(&self, extra_settings: &[(&str, &str)]) -> Vec<(String, String)> {
        let text = |path: &Path| path.display().to_string();
        let own = [
            ("tls-cert-file", text(&self.certificate_path())),
            ("tls-key-file", text(&self.key_path())),
            ("tls-ca-cert-file", text(&self.ca_path())),
        ];
        let extra_settings =
            extra_settings.iter().map(|(name, value)| (*name, (*value).to_owned()));
        own.into_iter()
            .chain(extra_settings)
            .map(|(name, value)| (name.to_owned(), value))
            .collect()
    }
}

/// Builds a TLS client configuration. `trusted` is the certificate authority that verifies the
/// server, and `shown` is the client certificate to present, if any.
pub fn tls_client_config(
    trusted: &CertificateAuthority,
    shown: Option<&Identity>,
    versions: &[&'static SupportedProtocolVersion],
) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(trusted.pem.as_bytes()).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .unwrap()
        .with_root_certificates(roots);
    let config = match shown {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes()).unwrap();
            builder.with_client_auth_cert(vec![identity.der()], key).unwrap()
        }
    };
    Arc::new(config)
}
