//! Loads certificates and private keys from PEM files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::files::{FileArg, InputFile};

/// Loads the trusted CA certificates from `files`, or from the operating system if `files` is
/// empty.
pub fn load_root_certificates(files: &[PathBuf]) -> Result<RootCertStore> {
    let mut store = RootCertStore::empty();
    for path in files {
        for certificate in certificates(path)? {
            store.add(certificate).map_err(|error| unusable(path, &error.to_string()))?;
        }
    }
    if files.is_empty() {
        // Skip invalid system certificates, because the remaining ones may be sufficient.
        store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    Ok(store)
}

/// Completes the TLS configuration, adding the client certificate if one was given.
pub fn client_config(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    certificate: Option<&Path>,
    key: Option<&Path>,
) -> Result<Arc<ClientConfig>> {
    let (Some(certificate), Some(key)) = (certificate, key) else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let chain = certificates(certificate)?;
    let secret = PrivateKeyDer::from_pem_slice(&read(key)?)
        .map_err(|error| unusable(key, &error.to_string()))?;
    let config = builder.with_client_auth_cert(chain, secret);
    config.map(Arc::new).map_err(|error| unusable(certificate, &error.to_string()))
}

/// Reads an entire file.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    InputFile::open(&FileArg::File(path.to_owned()))?.read_value()
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let bytes = read(path)?;
    let read: std::result::Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let chain = read.map_err(|error| unusable(path, &error.to_string()))?;
    if chain.is_empty() { Err(unusable(path, "the file has no certificate")) } else { Ok(chain) }
}

fn unusable(path: &Path, detail: &str) -> Failure {
    Failure::new(Exit::Usage, format!("cannot use {}: {detail}", path.display()))
}
