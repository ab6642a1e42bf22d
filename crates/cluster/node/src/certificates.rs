//! Describes certificates that have expired or need renewal. A server reports them in its
//! heartbeats and on its admin endpoint.

use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::status::HealthProblem;

/// The instruction shown to operators for reloading a server's certificates and cluster secret.
pub(crate) const RELOAD: &str = "`systemctl reload aryavarth`, or SIGHUP";
/// The last second of the year 9999, after which dates cannot be formatted.
const LAST_DATE: u64 = 253_402_300_799;

/// Identifies one of the server's certificate files by its purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CertificateFile {
    /// The certificate that the server presents to clients.
    Server,
    /// The CA certificates with which the server verifies its clients.
    ClientAuthorities,
    /// The certificate that a node presents to other nodes.
    Peer,
    /// The CA certificates with which a node verifies other nodes.
    PeerAuthorities,
}

impl CertificateFile {
    /// Returns the name of the setting that specifies the path of this file.
    pub fn setting_name(self) -> &'static str {
        match self {
            CertificateFile::Server => "tls-cert-file",
            CertificateFile::ClientAuthorities => "tls-ca-cert-file",
            CertificateFile::Peer => "peer-tls-cert-file",
            CertificateFile::PeerAuthorities => "peer-tls-ca-cert-file",
        }
    }
}

/// A certificate in use that has expired, or is overdue for renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiringCertificate {
    pub file: CertificateFile,
    /// The certificate's expiry time, in seconds since the Unix epoch.
    pub expires: u64,
    /// Whether the certificate has already expired, according to the clock of the server that uses
    /// it.
    pub has_expired: bool,
}

impl ExpiringCertificate {
    /// Returns whether new connections fail because of this certificate. An expired CA certificate
    /// does not prevent connections, because the validity dates of a trust anchor are not checked.
    pub fn prevents_connections(&self) -> bool {
        self.has_expired && matches!(self.file, CertificateFile::Server | CertificateFile::Peer)
    }

    /// Converts the certificate's expiry into a health problem that tells the operator how to fix
    /// it.
    pub fn to_problem(&self) -> HealthProblem {
        let setting = self.file.setting_name();
        let expires = UNIX_EPOCH + Duration::from_secs(self.expires.min(LAST_DATE));
        let date = httpdate::fmt_http_date(expires);
        let verb = if self.has_expired { "expired" } else { "expires" };
        let caution = match self.file {
            CertificateFile::Peer if self.has_expired => {
                "; restart no node before that, because it could not reconnect"
            }
            _ => "",
        };
        HealthProblem {
            what: format!("the certificate in {setting} {verb} on {date}"),
            action: Some(format!("renew it, and reload ({RELOAD}){caution}")),
        }
    }
}
