//! Tracks when the certificates in use expire, for the log, the metrics and the status.
//!
//! A warning must come early enough for a person to act, but must not appear for a certificate that
//! is renewed automatically. Issuers such as cert-manager renew when a third of the lifetime is
//! left, and that lifetime may be only a day. So warnings begin in the last quarter of the
//! lifetime, but no earlier than 30 days before its end.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use aryavarth_base::clock;
use aryavarth_node::{CertificateFile, ExpiringCertificate};
use aryavarth_settings::{ClientCertificatePolicy, Config};
use parking_lot::{Mutex, MutexGuard};
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode;

use crate::tls::TlsFile;

type Certificate = CertificateInner<Raw>;

/// Expiry warnings begin at most this long before a certificate expires.
const MAX_NOTICE: Duration = Duration::from_secs(30 * 86_400);
/// Interval at which the same expiry warning is repeated.
const REPEAT: Duration = Duration::from_secs(86_400);
/// Minimum interval between certificate expiry checks.
const INTERVAL: Duration = Duration::from_secs(1);

/// Tracks the expiration time of each certificate file in use.
#[derive(Debug, Default)]
pub struct CertificateExpiries(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    files: BTreeMap<CertificateFile, CertificateExpiry>,
    checked: Duration,
}

/// The expiry status of a certificate file. If the file contains several certificates, this
/// describes the one that determines when the file stops being usable.
#[derive(Clone, Debug)]
pub struct CertificateExpiry {
    pub path: PathBuf,
    /// The expiration time, as a duration since the Unix epoch.
    pub at: Duration,
    /// The time from which the certificate is overdue for renewal, as a duration since the Unix
    /// epoch.
    pub warn_from: Duration,
    /// The stage and monotonic time of the last warning that was logged.
    logged: Option<(Stage, Duration)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Near,
    Past,
}

impl CertificateExpiries {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }

    /// Reads and records the expiration times of the certificates used for client connections.
    pub fn track_client_certificates(&self, config: &Config) {
        if config.tls_port == 0 {
            return;
        }
        self.note_chain(CertificateFile::Server, config.tls_cert_file.as_ref());
        if config.tls_auth_clients != ClientCertificatePolicy::No
            && let Some(path) = &config.tls_ca_cert_file
        {
            // Clients may rely on any of these authorities, so track the one that expires next.
            let file = CertificateFile::ClientAuthorities;
            let periods: Vec<_> = read(file, path).iter().map(validity).collect();
            let valid = periods.iter().filter(|period| clock::wall_clock_now() < period.end);
            let next = valid.min_by_key(|period| period.end);
            let next = next.or_else(|| periods.iter().max_by_key(|period| period.end));
            self.note(file, path, next.cloned());
        }
    }

    /// Reads and records the expiration times of the certificates used between nodes.
    pub fn track_peer_certificates(&self, config: &Config) {
        let chain = self.note_chain(CertificateFile::Peer, config.peer_tls_cert_file.as_ref());
        let path = config.peer_tls_ca_cert_file.as_ref();
        self.note_peer_authorities(path, &chain);
    }

    /// Records the earliest expiry in a chain of certificates, and returns the chain.
    fn note_chain(&self, file: CertificateFile, path: Option<&PathBuf>) -> Vec<Certificate> {
        let Some(path) = path else { return Vec::new() };
        let chain = read(file, path);
        self.note(file, path, chain.iter().map(validity).min_by_key(|period| period.end));
        chain
    }

    /// Records the expiry time of the CA certificate that issued `chain`, falling back to the
    /// latest expiry in the file. The earliest one is not used, because CA bundles often contain
    /// expired certificates that nothing depends on.
    fn note_peer_authorities(&self, path: Option<&PathBuf>, chain: &[Certificate]) {
        let file = CertificateFile::PeerAuthorities;
        let Some(path) = path else { return };
        let is_issuer = |authority: &Certificate| {
            let subject = authority.tbs_certificate().subject();
            chain.iter().any(|issued| issued.tbs_certificate().issuer() == subject)
        };
        let authorities = read(file, path);
        let relevant = authorities.iter().max_by_key(|it| (is_issuer(it), validity(it).end));
        self.note(file, path, relevant.map(validity));
    }

    fn note(&self, file: CertificateFile, path: &Path, period: Option<Range<Duration>>) {
        let mut known = self.known();
        known.files.remove(&file);
        known.files.extend(period.map(|period| (file, CertificateExpiry::new(path, period))));
        known.checked = Duration::ZERO;
    }

    /// Returns the expiry of each certificate file, along with the name of its setting.
    pub fn all(&self) -> Vec<(&'static str, CertificateExpiry)> {
        self.known()
            .files
            .iter()
            .map(|(file, expiry)| (file.setting_name(), expiry.clone()))
            .collect()
    }

    /// Returns the certificates that have expired, or are overdue for renewal.
    pub fn expiring_certificates(&self) -> Vec<ExpiringCertificate> {
        let expiring = |(file, expiry): (&CertificateFile, &CertificateExpiry)| {
            let has_expired = expiry.stage(clock::wall_clock_now())? == Stage::Past;
            Some(ExpiringCertificate { file: *file, expires: expiry.at.as_secs(), has_expired })
        };
        self.known().files.iter().filter_map(expiring).collect()
    }

    /// Logs a warning for certificates that have expired or soon will. The warning repeats daily
    /// and after any change.
    pub fn log_expiry_warnings(&self, now: Duration) {
        let mut known = self.known();
        if known.files.is_empty()
            || known.checked != Duration::ZERO && now < known.checked + INTERVAL
        {
            return;
        }
        known.checked = now.max(Duration::from_nanos(1));
        let wall = clock::wall_clock_now();
        for (file, expiry) in &mut known.files {
            let setting = file.setting_name();
            let Some(stage) = expiry.stage(wall) else { continue };
            let is_logged = |(logged, at): (Stage, Duration)| logged == stage && now < at + REPEAT;
            if expiry.logged.is_some_and(is_logged) {
                continue;
            }
            expiry.logged = Some((stage, now));
            let file = expiry.path.display();
            let expires = expiry.date();
            match stage {
                Stage::Near => {
                    let days = expiry.at.saturating_sub(wall).as_secs() / 86_400;
                    tracing::warn!(setting, %file, expires, days, "certificate expires soon: renew it, and reload (SIGHUP)");
                }
                Stage::Past => {
                    tracing::error!(setting, %file, expires, "certificate has expired, new connections fail: renew it, and reload (SIGHUP)");
                }
            }
        }
    }
}

impl CertificateExpiry {
    fn new(path: &Path, validity: Range<Duration>) -> CertificateExpiry {
        let notice = (validity.end.saturating_sub(validity.start) / 4).min(MAX_NOTICE);
        let warn_from = validity.end.saturating_sub(notice);
        CertificateExpiry { path: path.to_owned(), at: validity.end, warn_from, logged: None }
    }

    /// Returns how urgent a renewal is at the wall-clock time `now`, or `None` if it is not due.
    fn stage(&self, now: Duration) -> Option<Stage> {
        if now >= self.at {
            Some(Stage::Past)
        } else {
            (now >= self.warn_from).then_some(Stage::Near)
        }
    }

    fn date(&self) -> String {
        httpdate::fmt_http_date(UNIX_EPOCH + self.at)
    }
}

/// Parses the certificates of a file that the caller has just loaded successfully.
fn read(file: CertificateFile, path: &Path) -> Vec<Certificate> {
    let encoded = TlsFile { setting: file.setting_name(), path }.certificates().unwrap_or_default();
    let parsed = encoded.iter().filter_map(|it| Certificate::from_der(it).ok());
    let certificates: Vec<Certificate> = parsed.collect();
    if certificates.iter().any(|it| clock::wall_clock_now() < validity(it).start) {
        tracing::warn!(file = %path.display(), "the certificate is not valid yet: is the clock right?");
    }
    certificates
}

/// Returns the start and end of a certificate's validity, as durations since the Unix epoch.
fn validity(certificate: &Certificate) -> Range<Duration> {
    let validity = certificate.tbs_certificate().validity();
    validity.not_before.to_unix_duration()..validity.not_after.to_unix_duration()
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;

    #[test]
    fn the_end_is_found_of_certificates_and_of_authorities() {
        for is_ca in [IsCa::NoCa, IsCa::Ca(BasicConstraints::Unconstrained)] {
            let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
            params.is_ca = is_ca;
            params.not_before = rcgen::date_time_ymd(1970, 1, 2);
            params.not_after = rcgen::date_time_ymd(2031, 2, 3);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let period = Duration::from_secs(86_400)..Duration::from_secs(1_927_843_200);
            assert_eq!(validity(&Certificate::from_der(certificate.der()).unwrap()), period);
        }
    }

    #[test]
    fn warnings_begin_in_the_last_quarter_of_the_lifetime_and_at_most_30_days_ahead() {
        let hour = |number: u64| Duration::from_secs(number * 3600);
        for (lifetime, first_warning) in [(24, 18), (365 * 24, 335 * 24)] {
            let expiry = CertificateExpiry::new(Path::new(""), hour(100)..hour(100 + lifetime));
            assert_eq!(expiry.stage(hour(99 + first_warning)), None);
            assert_eq!(expiry.stage(hour(100 + first_warning)), Some(Stage::Near));
            assert_eq!(expiry.stage(hour(99 + lifetime)), Some(Stage::Near));
            assert_eq!(expiry.stage(hour(100 + lifetime)), Some(Stage::Past));
        }
    }
}
