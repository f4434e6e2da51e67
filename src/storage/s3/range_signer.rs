//! URLs that allow a GET of one range of one object. Objects mix topics, so the range must be a part of the signature.

use std::sync::Arc;
use std::time::Duration;

use aws_sdk_s3::presigning::PresigningConfig;
use bytes::Bytes;
use hyper::{Request, StatusCode};
use milepost_base::config::{Config, DirectReadMode};
use milepost_types::{ByteRange, with_causes};
use tokio::time::Instant;
use tracing::warn;

use crate::http::last_position;
use crate::retry::{with_deadline, with_retries};
use crate::{BucketRef, ChunkedBytes, ObjectKey, ObjectStore, S3Store, StorageError, buckets, paths, put_idempotent};

const VALIDITY: Duration = Duration::from_secs(300);
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
const ATTEMPTS_MAX: u32 = 10;

/// Signs for a bucket that has passed the probe.
pub struct RangeSigner {
    store: Arc<dyn ObjectStore>,
    zone: Option<String>,
}

impl RangeSigner {
    /// Returns `None` if no URLs are wanted, or if the bucket of the zone is unavailable: brokers must start without it.
    ///
    /// # Errors
    /// The store cannot sign ranges, or does not enforce them.
    pub async fn probe(store: &Arc<dyn ObjectStore>, config: &Config) -> Result<Option<RangeSigner>, StorageError> {
        if config.direct_reads != DirectReadMode::Signed {
            return Ok(None);
        }
        let signer = RangeSigner { store: store.clone(), zone: config.zone.clone() };
        let (bucket, deadline) = (signer.bucket(), Instant::now() + PROBE_TIMEOUT);
        let key = paths::probe_key(&paths::probe_directory(rand::random()), 0);
        let result = signer.check(&key, deadline).await;
        let _ = with_deadline("probe", deadline, bucket.store.delete(&[key])).await;
        match result {
            Ok(()) => Ok(Some(signer)),
            Err(error) if bucket.zone.is_some() && error.is_transient() || bucket.is_refusing_zone(&error) => {
                warn!(%error, "the bucket of this zone is unavailable: no direct reads until the next start");
                Ok(None)
            }
            Err(error) => Err(bucket.annotate_error(error)),
        }
    }

    /// The URL is a secret until it expires.
    pub async fn sign(&self, key: &ObjectKey, range: ByteRange) -> Result<String, StorageError> {
        let (s3, header) = (self.s3()?, format!("bytes={}-{}", range.start, last_position(key, range)?));
        let failed = |error: &(dyn std::error::Error + 'static)| StorageError::refused("sign", with_causes(error));
        if let Some(direct) = &s3.direct {
            return direct.presign(key.as_str(), &header, VALIDITY).await.map_err(|e| failed(&*e));
        }
        let request = s3.client.get_object().bucket(&s3.bucket).key(s3.full_key(key)).range(header);
        let signed = request.presigned(PresigningConfig::expires_in(VALIDITY).expect("a valid duration")).await;
        Ok(signed.map_err(|e| failed(&e))?.uri().to_owned())
    }

    /// The nearest bucket with compacted objects. A regional one is listed first.
    fn bucket(&self) -> BucketRef<'_> {
        let all = buckets(&*self.store);
        *all.iter().find(|bucket| bucket.zone.is_none() || bucket.zone == self.zone.as_deref()).unwrap_or(&all[0])
    }

    fn s3(&self) -> Result<&S3Store, StorageError> {
        self.bucket().store.as_s3().ok_or_else(|| unsuitable("only s3:// stores can sign a range"))
    }

    async fn check(&self, key: &ObjectKey, deadline: Instant) -> Result<(), StorageError> {
        let s3 = self.s3()?;
        put_idempotent(self.bucket().store, key, Bytes::from_static(b"signed range"), deadline).await?;
        let url = &self.sign(key, ByteRange::new(1, 3)).await?;
        let status = |range| with_retries("probe", ATTEMPTS_MAX, deadline, move || status_of_get(s3, url, range));
        let allowed = status(Some("bytes=1-3")).await?;
        if allowed != StatusCode::PARTIAL_CONTENT {
            return Err(unsuitable(&format!("the store responds to a signed range with status {allowed}")));
        }
        if !status(Some("bytes=0-7")).await?.is_client_error() || !status(None).await?.is_client_error() {
            return Err(unsuitable("the store ignores the signed range, so a URL would reveal other topics"));
        }
        Ok(())
    }
}

async fn status_of_get(s3: &S3Store, url: &str, range: Option<&str>) -> Result<StatusCode, StorageError> {
    let request = range.into_iter().fold(Request::get(url), |request, range| request.header("range", range));
    let request = request.body(ChunkedBytes::default()).map_err(|e| unsuitable(&with_causes(&e)))?;
    let status =
        s3.http.send(request).await.map_err(|e| StorageError::outcome_unknown("probe", with_causes(&e)))?.status();
    if status.is_server_error() || matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT) {
        return Err(StorageError::outcome_unknown("probe", format!("status {status}")));
    }
    Ok(status)
}

fn unsuitable(reason: &str) -> StorageError {
    StorageError::refused("probe", format!("{reason}; set direct_reads to keys or off"))
}
