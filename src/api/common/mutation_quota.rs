//! The quota for changes of topics (KIP-599).

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use milepost_cluster::quota::{QuotaClient, Quotas};

use crate::{AdminError, RequestContext};

/// Charges the partitions that a request creates or deletes to the client's quota.
pub struct MutationQuota {
    quotas: Arc<Quotas>,
    client: QuotaClient,
    /// Whether the client supports THROTTLING_QUOTA_EXCEEDED. Otherwise the request succeeds, and the client is
    /// throttled.
    strict: bool,
    throttle_time_ms: AtomicU64,
}

impl MutationQuota {
    pub fn new(context: &RequestContext, strict: bool) -> MutationQuota {
        let admin = &context.services.admin;
        let client = admin.quota_client(&context.connection, context.client.client_id.as_deref());
        MutationQuota { quotas: admin.quotas.clone(), client, strict, throttle_time_ms: AtomicU64::new(0) }
    }

    /// # Errors
    /// The client has used up its quota and must retry later.
    pub fn record(&self, partitions: usize) -> Result<(), AdminError> {
        let result = self.quotas.record_mutations(&self.client, partitions as f64, self.strict);
        let (Ok(throttle_time) | Err(throttle_time)) = result;
        self.throttle_time_ms.fetch_max(throttle_time.as_millis() as u64, Relaxed);
        result.map(drop).map_err(|_| AdminError::ThrottlingQuotaExceeded)
    }

    /// The client's throttle time, for the response.
    pub fn throttle_time(&self) -> Duration {
        Duration::from_millis(self.throttle_time_ms.load(Relaxed))
    }
}
