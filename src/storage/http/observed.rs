//! Settings and clock of a bucket, from response headers. Reading its configuration would need more permissions.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use hyper::HeaderMap;
use tokio::time::Instant;
use tracing::warn;

use crate::http::errors::request_id;
use crate::http::{header, one_line};

/// A rule may apply to only some keys, so a response without its header does not show that it was removed.
const REMEMBERED: Duration = Duration::from_secs(3600);

/// A smaller difference of the clocks is not the reason for a refusal.
const CLOCK_TOLERANCE_SECONDS: f64 = 5.0;

const ENCRYPTION: &str = "x-amz-server-side-encryption";
const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";

/// A setting that deletes live objects, keeps deleted ones, or multiplies the price of requests.
#[derive(Debug, Clone, Copy)]
pub enum BucketSetting {
    ExpirationRule,
    Versioning,
    KmsWithoutBucketKey,
}

impl BucketSetting {
    const ALL: [BucketSetting; 3] = [Self::ExpirationRule, Self::Versioning, Self::KmsWithoutBucketKey];

    fn find(self, is_put: bool, headers: &HeaderMap) -> Option<&str> {
        let names: &[&str] = match self {
            Self::ExpirationRule => &["x-amz-expiration", "x-goog-expiration", "x-ms-expiry-time"],
            // An object keeps its version and its encryption when the setting changes.
            Self::Versioning | Self::KmsWithoutBucketKey if !is_put => &[],
            Self::Versioning => &["x-amz-version-id", "x-ms-version-id"],
            Self::KmsWithoutBucketKey => {
                let has_bucket_key = header(headers, BUCKET_KEY).is_some_and(|on| on.eq_ignore_ascii_case("true"));
                // Also `aws:kms:dsse`.
                return header(headers, ENCRYPTION).filter(|kind| kind.starts_with("aws:kms") && !has_bucket_key);
            }
        };
        // Directory buckets send `NotImplemented`.
        names
            .iter()
            .find_map(|name| header(headers, name))
            .filter(|value| !["", "null", "NotImplemented"].contains(value))
    }

    fn warning(self, value: &str) -> String {
        match self {
            Self::ExpirationRule => format!(
                "an expiration rule of the bucket will delete records that are in use ({}): remove the rule",
                one_line(value)
            ),
            Self::Versioning => "versioning is on, so deleted records stay in the bucket and are billed: turn it off, \
                                 or let old versions and delete markers expire"
                .to_owned(),
            Self::KmsWithoutBucketKey => "objects are encrypted with KMS without a Bucket Key, so AWS bills a KMS \
                                          request for each PUT and GET: use SSE-KMS with the bucket's Bucket Key enabled"
                .to_owned(),
        }
    }
}

#[derive(Debug, Default)]
pub struct Observed {
    /// For the log.
    bucket: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    has_succeeded: bool,
    has_request_ids: bool,
    /// The server's clock minus the one of this machine, in seconds.
    clock_offset: f64,
    /// For each setting, when it was last seen and its warning.
    settings: [Option<(Instant, String)>; BucketSetting::ALL.len()],
    /// About the configuration of the client.
    warnings: Vec<String>,
}

impl Observed {
    pub fn new(bucket: &str) -> Observed {
        Observed { bucket: bucket.to_owned(), state: Mutex::default() }
    }

    pub fn has(&self, setting: BucketSetting) -> bool {
        self.state().settings[setting as usize].as_ref().is_some_and(|(seen, _)| seen.elapsed() < REMEMBERED)
    }

    /// The description of an expiration rule that a response has shown since the store was opened.
    pub fn expiration_rule(&self) -> Option<String> {
        self.state().settings[BucketSetting::ExpirationRule as usize].as_ref().map(|(_, warning)| warning.clone())
    }

    /// All else that an operator should change, since the store was opened.
    pub fn warnings(&self) -> Vec<String> {
        let state = self.state();
        let costly = [BucketSetting::Versioning, BucketSetting::KmsWithoutBucketKey];
        let seen = costly.into_iter().filter_map(|setting| state.settings[setting as usize].as_ref());
        seen.map(|(_, warning)| warning).chain(&state.warnings).cloned().collect()
    }

    /// A date that the server accepts in a signature.
    pub fn signing_time(&self) -> SystemTime {
        let offset = self.state().clock_offset;
        let distance = Duration::from_secs_f64(offset.abs());
        if offset < 0.0 { SystemTime::now() - distance } else { SystemTime::now() + distance }
    }

    /// Takes the date of any refusal, because that of a HEAD lacks the code `RequestTimeTooSkewed`.
    pub(super) fn correct_clock(&self, date: SystemTime) {
        let offset = date.elapsed().map_or_else(|ahead| ahead.duration().as_secs_f64(), |behind| -behind.as_secs_f64());
        let mut state = self.state();
        if (offset - state.clock_offset).abs() > CLOCK_TOLERANCE_SECONDS {
            warn!(offset = offset as i64, "the clock differs from that of the object store by this many seconds");
            state.clock_offset = offset;
        }
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.state().has_succeeded
    }

    pub(super) fn has_request_ids(&self) -> bool {
        self.state().has_request_ids
    }

    pub(super) fn warn(&self, warning: String) {
        warn!(bucket = self.bucket, "{warning}");
        self.state().warnings.push(warning);
    }

    pub(super) fn record_success(&self, is_put: bool, headers: &HeaderMap) {
        let mut state = self.state();
        state.has_succeeded = true;
        state.has_request_ids |= request_id(headers).is_some();
        for setting in BucketSetting::ALL {
            let Some(value) = setting.find(is_put, headers) else { continue };
            match &mut state.settings[setting as usize] {
                Some((seen, _)) if seen.elapsed() < REMEMBERED => *seen = Instant::now(),
                unseen => {
                    let (_, warning) = unseen.insert((Instant::now(), setting.warning(value)));
                    warn!(bucket = self.bucket, "{warning}");
                }
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::testing::headers;

    #[test]
    fn kms_is_reported_for_new_objects_without_a_bucket_key() {
        for (pairs, is_reported) in [
            (&[(ENCRYPTION, "aws:kms")][..], true),
            (&[(ENCRYPTION, "aws:kms:dsse")], true),
            (&[(ENCRYPTION, "aws:kms"), (BUCKET_KEY, "false")], true),
            (&[(ENCRYPTION, "aws:kms"), (BUCKET_KEY, "true")], false),
            (&[(ENCRYPTION, "AES256")], false),
        ] {
            let observed = Observed::default();
            observed.record_success(false, &headers(pairs));
            assert!(observed.warnings().is_empty());
            observed.record_success(true, &headers(pairs));
            assert_eq!(observed.warnings().concat().contains("Bucket Key"), is_reported, "{pairs:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_setting_is_reported_until_no_response_has_shown_it_for_an_hour() {
        for (name, value, is_put, expected) in [
            ("x-amz-expiration", "rule-id=\"old\"", true, [true, false]),
            ("x-amz-expiration", "NotImplemented", true, [false, false]),
            ("x-goog-expiration", "Fri, 01 Jan 2100 00:00:00 GMT", false, [true, false]),
            ("x-amz-version-id", "3HL4", true, [false, true]),
            ("x-amz-version-id", "3HL4", false, [false, false]),
            ("x-amz-version-id", "null", true, [false, false]),
            ("x-ms-version-id", "2026-01-01T00:00:00Z", true, [false, true]),
        ] {
            let observed = Observed::default();
            let found =
                || [BucketSetting::ExpirationRule, BucketSetting::Versioning].map(|setting| observed.has(setting));
            for _ in 0..3 {
                observed.record_success(is_put, &headers(&[(name, value)]));
                observed.record_success(true, &HeaderMap::new());
                tokio::time::advance(REMEMBERED / 2).await;
                assert_eq!(found(), expected, "{name}: {value}");
            }
            assert_eq!([observed.expiration_rule().is_some(), observed.warnings().len() == 1], expected);
            tokio::time::advance(REMEMBERED / 2).await;
            assert_eq!(found(), [false, false]);
        }
    }
}
