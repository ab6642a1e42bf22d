//! TLS configuration that matches `redis-cli`: the certificate chain is verified, but the host name
//! is not.

use std::path::PathBuf;
use std::sync::Arc;

use aryavarth_client::TlsClientSettings;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::{failure, files};
use crate::failure::Result;
use crate::remote::certificates;

/// The TLS options from the `redis-cli` command line.
#[derive(Default)]
pub struct Options {
    pub is_on: bool,
    pub is_insecure: bool,
    pub authorities: Option<PathBuf>,
    pub directory: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub server_name: Option<String>,
}

impl Options {
    /// Builds the TLS client configuration, or returns `None` if `--tls` was not given.
    pub fn config(&self) -> Result<Option<TlsClientSettings>> {
        if !self.is_on {
            return Ok(None);
        }
        let files = match (&self.authorities, &self.directory) {
            (Some(file), _) => vec![file.clone()],
            (None, Some(directory)) => files::list(directory)
                .map_err(|error| failure(format!("Error: {}: {error}", directory.display())))?,
            (None, None) => Vec::new(),
        };
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let chain = if self.is_insecure {
            None
        } else {
            let roots = Arc::new(certificates::load_root_certificates(&files)?);
            let builder = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider));
            Some(builder.build().map_err(|error| {
                failure(format!("Invalid CA certificates: {error}; use --cacert or --insecure"))
            })?)
        };
        let verifier = Arc::new(Verifier { chain, provider: Arc::clone(&provider) });
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider speaks the versions that rustls does")
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let certificate = self.certificate.as_deref();
        let key = self.key.as_deref();
        let config = certificates::client_config(builder, certificate, key)?;
        Ok(Some(TlsClientSettings { config, name: self.server_name.clone() }))
    }
}

/// A certificate verifier that skips host name verification.
#[derive(Debug)]
struct Verifier {
    /// Verifies the certificate chain. If `None`, any certificate is accepted.
    chain: Option<Arc<WebPkiServerVerifier>>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        stapled: &[u8],
        now: UnixTime,
    ) -> std::result::Result<ServerCertVerified, Error> {
        let Some(chain) = &self.chain else { return Ok(ServerCertVerified::assertion()) };
        match chain.verify_server_cert(certificate, intermediates, name, stapled, now) {
            // A host name mismatch can be ignored here. It implies that the certificate chain is
            // valid, because the name is checked only after the chain has been verified.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
