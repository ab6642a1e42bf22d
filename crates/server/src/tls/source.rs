//! TLS to the Redis that this server follows, with the settings that a Redis replica has for it.

use std::path::PathBuf;
use std::sync::Arc;

use aryavarth_settings::Config;
use rustls::{ClientConfig, RootCertStore};

use super::{Named, TlsProblem, unusable, versions};

/// The configuration for a connection to the source; `None` without `tls-replication`.
///
/// # Errors
/// The file that is invalid.
pub(crate) fn load(config: &Config) -> Result<Option<Arc<ClientConfig>>, TlsProblem> {
    let option = |name| config.redis.named(name);
    if option("tls-replication") != "yes" {
        return Ok(None);
    }
    let authority = Named::of("tls-ca-cert-file", config.tls_ca_cert_file.as_ref());
    let roots = if config.tls_ca_cert_file.is_some() { authority.roots()? } else { system_roots() };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(config))
        .map_err(|error| authority.problem(error))?
        .with_root_certificates(roots);
    let own = ["tls-client-cert-file", "tls-client-key-file"];
    let own = own.map(|setting| (setting, PathBuf::from(option(setting))));
    let [certificate, key] = if !option("tls-client-cert-file").is_empty() {
        own.each_ref().map(|(setting, path)| Named { setting, path })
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
