//! TLS to the Redis that this server follows, with the settings that a Redis replica has for it.

use std::sync::Arc;

use aryavarth_settings::{Config, Switch};
use rustls::{ClientConfig, RootCertStore};

use super::{Named, TlsProblem, unusable, versions};

/// The configuration for a connection to the source; `None` without `tls-replication`.
///
/// # Errors
/// The file that is invalid.
pub fn load(config: &Config) -> Result<Option<Arc<ClientConfig>>, TlsProblem> {
    if config.tls_replication == Switch::No {
        return Ok(None);
    }
    let authority = Named::of("tls-ca-cert-file", config.tls_ca_cert_file.as_ref());
    let roots = if config.tls_ca_cert_file.is_some() { authority.roots()? } else { system_roots() };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(config))
        .map_err(|error| authority.problem(error))?
        .with_root_certificates(roots);
    let [certificate, key] = if config.tls_client_cert_file.is_some() {
        [
            Named::of("tls-client-cert-file", config.tls_client_cert_file.as_ref()),
            Named::of("tls-client-key-file", config.tls_client_key_file.as_ref()),
        ]
    } else if config.tls_cert_file.is_some() {
        [
            Named::of("tls-cert-file", config.tls_cert_file.as_ref()),
            Named::of("tls-key-file", config.tls_key_file.as_ref()),
        ]
    } else {
        return Ok(Some(Arc::new(builder.with_no_client_auth())));
    };
    let built = builder.with_client_auth_cert(certificate.certificates()?, key.key()?);
    Ok(Some(Arc::new(built.map_err(|error| unusable(certificate, key, error))?)))
}

/// The authorities of the operating system, which sign the certificates of managed services.
fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}
