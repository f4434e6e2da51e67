//! When certificates expire: for a metric, and for a warning in the log.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::time::Instant;
use tracing::warn;
use x509_parser::certificate::Validity;

use crate::runtime::now_ms;

const WARNING_INTERVAL: Duration = Duration::from_secs(86_400);
/// Warnings begin two weeks before the end.
const WARNING_SECONDS: i64 = 14 * 86_400;
/// For certificates that are renewed more often, they begin when this part (one in this many) of the lifetime is left.
const WARNING_SHARE: i64 = 5;

/// The validity periods of the certificates of a broker, by listener. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct CertificateExpiry(Arc<Mutex<BTreeMap<String, Range<i64>>>>);

impl CertificateExpiry {
    /// In seconds since the Unix epoch.
    pub fn periods(&self) -> BTreeMap<String, Range<i64>> {
        self.0.lock().expect("no holder panics").clone()
    }

    /// The shortest remaining time of the certificates that expire soon. `now` is in seconds since the Unix epoch.
    pub fn seconds_left_if_soon(&self, now: i64) -> Option<i64> {
        let is_soon =
            |period: &Range<i64>| period.end - now < WARNING_SECONDS.min((period.end - period.start) / WARNING_SHARE);
        self.periods().into_values().filter(is_soon).map(|period| period.end - now).min()
    }

    /// `file` contains the certificate of the listener.
    pub(super) fn monitor(&self, listener: &str, file: &Path) -> ExpiryMonitor {
        ExpiryMonitor { expiry: self.clone(), listener: listener.to_owned(), file: file.to_owned(), last_warning: None }
    }
}

/// Updates the time at which the certificate of one listener expires.
pub(super) struct ExpiryMonitor {
    expiry: CertificateExpiry,
    listener: String,
    file: PathBuf,
    last_warning: Option<Instant>,
}

impl ExpiryMonitor {
    /// Call regularly with the certificates in use. The first one to expire counts.
    pub(super) fn check(&mut self, chain: &[CertificateDer<'_>]) {
        let validities = chain.iter().filter_map(|certificate| {
            let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
            Some(certificate.validity().clone())
        });
        let Some(validity) = validities.min_by_key(|validity| validity.not_after) else { return };
        let expires = validity.not_after;
        let period = validity.not_before.timestamp()..expires.timestamp();
        self.expiry.0.lock().expect("no holder panics").insert(self.listener.clone(), period);
        if self.is_warning_due(&validity) {
            warn!(listener = self.listener, file = %self.file.display(), %expires, "certificate expires soon");
        }
    }

    fn is_warning_due(&mut self, Validity { not_before, not_after }: &Validity) -> bool {
        let lifetime = not_after.timestamp() - not_before.timestamp();
        let seconds_left = not_after.timestamp() - now_ms() / 1000;
        let is_due = seconds_left < WARNING_SECONDS.min(lifetime / WARNING_SHARE)
            && self.last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.last_warning = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};
    use x509_parser::time::ASN1Time;

    use super::*;

    fn monitor(expiry: &CertificateExpiry) -> ExpiryMonitor {
        expiry.monitor("SSL", Path::new("broker.pem"))
    }

    fn validity(days_used: i64, days_left: i64) -> Validity {
        let time = |days: i64| ASN1Time::from_timestamp(now_ms() / 1000 + days * 86_400).unwrap();
        Validity { not_before: time(-days_used), not_after: time(days_left) }
    }

    #[tokio::test(start_paused = true)]
    async fn warnings_begin_two_weeks_before_the_end_and_are_repeated_daily() {
        let is_due = |days_used, days_left| {
            monitor(&CertificateExpiry::default()).is_warning_due(&validity(days_used, days_left))
        };
        assert!(!is_due(75, 15) && is_due(77, 13));
        assert!(!is_due(20, 10) && is_due(25, 5), "a certificate for 30 days");
        let mut monitor = monitor(&CertificateExpiry::default());
        assert!(monitor.is_warning_due(&validity(80, 10)));
        assert!(!monitor.is_warning_due(&validity(80, 10)));
        tokio::time::advance(WARNING_INTERVAL).await;
        assert!(monitor.is_warning_due(&validity(81, 9)));
    }

    #[test]
    fn the_first_certificate_to_expire_counts() {
        let certificate = |year| {
            let mut params = CertificateParams::default();
            params.not_after = date_time_ymd(year, 1, 1);
            CertificateDer::from(params.self_signed(&KeyPair::generate().unwrap()).unwrap())
        };
        let expiry = CertificateExpiry::default();
        let mut monitor = monitor(&expiry);
        for (years, expected) in [([2050, 2040], 2040), ([2060, 2070], 2060)] {
            monitor.check(&years.map(certificate));
            let expected = date_time_ymd(expected, 1, 1).unix_timestamp();
            assert_eq!(expiry.periods()["SSL"].end, expected);
        }
    }
}
