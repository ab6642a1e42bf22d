//! The expiry of certificates: for metrics, and for warnings in time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use aryavarth_cluster::clock;
use aryavarth_settings::{ClientCertificates, Config};
use parking_lot::{Mutex, MutexGuard};
use rustls::pki_types::CertificateDer;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode;

use crate::tls::{Named, peer_files};

/// Time before the expiry at which the warnings begin.
const NOTICE: Duration = Duration::from_secs(14 * 86_400);
/// Interval between equal warnings.
const REPEAT: Duration = Duration::from_secs(86_400);
/// Interval between checks.
const INTERVAL: Duration = Duration::from_secs(1);

/// The certificate files in use.
#[derive(Debug, Default)]
pub struct Expiries(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    files: BTreeMap<&'static str, Expiry>,
    checked: Duration,
}

/// The earliest expiry of the certificates in a file.
#[derive(Clone, Debug)]
pub struct Expiry {
    pub path: PathBuf,
    /// Since 1970.
    pub at: Duration,
    /// The last warning, and its time by the monotonic clock.
    logged: Option<(Stage, Duration)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Near,
    Past,
}

impl Stage {
    fn of(end: Duration, now: Duration) -> Option<Stage> {
        match end.checked_sub(now) {
            None | Some(Duration::ZERO) => Some(Stage::Past),
            Some(left) => (left <= NOTICE).then_some(Stage::Near),
        }
    }
}

impl Expiries {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }

    /// Reads the expiry of the certificates for clients.
    pub fn note_clients(&self, config: &Config) {
        if config.tls_port == 0 {
            return;
        }
        self.note(Named::of("tls-cert-file", config.tls_cert_file.as_ref()));
        if config.tls_auth_clients != ClientCertificates::No {
            self.note(Named::of("tls-ca-cert-file", config.tls_ca_cert_file.as_ref()));
        }
    }

    /// Reads the expiry of the certificates between nodes.
    pub fn note_peers(&self, config: &Config) {
        let [certificate, _, authority] = peer_files(config);
        self.note(certificate);
        self.note(authority);
    }

    fn note(&self, file: Named<'_>) {
        if file.path == Path::new("") {
            return;
        }
        // The caller has just read the file successfully.
        let certificates = file.certificates().unwrap_or_default();
        let now = clock::wall();
        let periods: Vec<_> = certificates.iter().filter_map(validity).collect();
        if periods.iter().any(|period| now < period.start) {
            let file = file.path.display();
            tracing::warn!(%file, "the certificate is not valid yet: is the clock right?");
        }
        let first = periods.iter().map(|period| period.end).min();
        let path = file.path.to_owned();
        let expiry = first.map(|at| Expiry { path, at, logged: None });
        let mut known = self.known();
        known.files.remove(file.setting);
        known.files.extend(expiry.map(|expiry| (file.setting, expiry)));
        known.checked = Duration::ZERO;
    }

    /// The expiries, by the settings that name the files.
    pub fn all(&self) -> Vec<(&'static str, Expiry)> {
        self.known().files.iter().map(|(setting, expiry)| (*setting, expiry.clone())).collect()
    }

    /// Logs certificates that have expired or soon will: once a day, and after a change.
    pub fn warn(&self, now: Duration) {
        let mut known = self.known();
        if known.files.is_empty()
            || known.checked != Duration::ZERO && now < known.checked + INTERVAL
        {
            return;
        }
        known.checked = now.max(Duration::from_nanos(1));
        let wall = clock::wall();
        for (setting, expiry) in &mut known.files {
            let Some(stage) = Stage::of(expiry.at, wall) else { continue };
            let is_logged = |(logged, at): (Stage, Duration)| logged == stage && now < at + REPEAT;
            if expiry.logged.is_some_and(is_logged) {
                continue;
            }
            expiry.logged = Some((stage, now));
            let (file, expires) = (expiry.path.display(), expiry.date());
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

impl Expiry {
    fn date(&self) -> String {
        httpdate::fmt_http_date(UNIX_EPOCH + self.at)
    }
}

/// The period in which a certificate is valid, since 1970.
fn validity(certificate: &CertificateDer<'_>) -> Option<Range<Duration>> {
    let certificate = CertificateInner::<Raw>::from_der(certificate).ok()?;
    let validity = certificate.tbs_certificate().validity();
    Some(validity.not_before.to_unix_duration()..validity.not_after.to_unix_duration())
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
            assert_eq!(validity(certificate.der()), Some(period));
        }
    }

    #[test]
    fn a_certificate_is_near_its_end_for_two_weeks() {
        let day = |number: u64| Duration::from_secs(number * 86_400);
        assert_eq!(Stage::of(day(100), day(85)), None);
        assert_eq!(Stage::of(day(100), day(86)), Some(Stage::Near));
        assert_eq!(Stage::of(day(100), day(99)), Some(Stage::Near));
        assert_eq!(Stage::of(day(100), day(100)), Some(Stage::Past));
        assert_eq!(Stage::of(day(100), day(101)), Some(Stage::Past));
    }
}
