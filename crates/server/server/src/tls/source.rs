//! TLS for the connection to the Redis primary that this server replicates. It uses the same
//! settings as a Redis replica.

use std::sync::Arc;

use aryavarth_settings::{Config, Switch};
use rustls::{ClientConfig, RootCertStore};

use super::{TlsConfigError, TlsFile, unusable, versions};

/// Loads the TLS configuration for connecting to the replication source, or returns `None` if
/// `tls-replication` is off.
///
/// # Errors
/// Fails if a certificate or key file is invalid. The error identifies the file.
pub fn load(config: &Config) -> Result<Option<Arc<ClientConfig>>, TlsConfigError> {
    if config.tls_replication == Switch::No {
        return Ok(None);
    }
    let authority = TlsFile::from_setting("tls-ca-cert-file", config.tls_ca_cert_file.as_ref());
    let roots = if config.tls_ca_cert_file.is_some() { authority.roots()? } else { system_roots() };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(config))
        .map_err(|error| authority.problem(error))?
        .with_root_certificates(roots);
    let [certificate, key] = if config.tls_client_cert_file.is_some() {
        [
            TlsFile::from_setting("tls-client-cert-file", config.tls_client_cert_file.as_ref()),
            TlsFile::from_setting("tls-client-key-file", config.tls_client_key_file.as_ref()),
        ]
    } else if config.tls_cert_file.is_some() {
        [
            TlsFile::from_setting("tls-cert-file", config.tls_cert_file.as_ref()),
            TlsFile::from_setting("tls-key-file", config.tls_key_file.as_ref()),
        ]
    } else {
        return Ok(Some(Arc::new(builder.with_no_client_auth())));
    };
    let built = builder.with_client_auth_cert(certificate.certificates()?, key.key()?);
    Ok(Some(Arc::new(built.map_err(|error| unusable(certificate, key, error))?)))
}

/// Returns the operating system's root certificates, which are needed to verify managed Redis
/// services.
fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}
