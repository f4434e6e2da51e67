//! Client quotas (KIP-13, KIP-124, KIP-546, KIP-599, KIP-612): limits on the broker resources that a client uses.
//!
//! - **In**: the usage of each client, as it happens; the configured limits, from the applied cluster metadata.
//! - **Out**: the throttle time that brings the client's rate down to its limit.
//! - **Promises**: each broker enforces the limits separately, as in Kafka. Kafka's precedence decides which limit
//!   applies and which clients share it. Rates are measured as in Kafka, over 11 windows of one second. Without
//!   configured limits nothing is recorded.
//! - **Never**: delays a request. The server stops reading from the connection for the throttle time.
//! - **Limits**: [`CLIENTS_MAX`] rates per quota type; [`THROTTLE_MAX`] per request.
//!
//! `api/common/router.rs` measures usage around the API handlers: request bytes, response bytes and the CPU time of
//! polls, without the time spent waiting. It writes the throttle time into the encoded response (KIP-219).

mod poll_timer;
mod precedence;
mod rate;
mod token_bucket;

use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use milepost_types::PrunedMap;
pub use poll_timer::PollTimer;
use precedence::effective_ip_quota;
pub use precedence::{QuotaScope, effective_quota};
use rate::Rate;
use token_bucket::TokenBucket;

use crate::metadata::Cluster;

/// Longest throttle time of a request. Kafka has no such bound. A client that waits longer than its request timeout
/// closes the connection and sends the request again through another one.
pub const THROTTLE_MAX: Duration = Duration::from_secs(30);
/// Kafka's longest throttle times for request CPU time and for connections: one window.
const REQUEST_THROTTLE_MAX: Duration = Duration::from_secs(1);
const CONNECTION_THROTTLE_MAX: Duration = Duration::from_secs(1);
/// Kafka's quota key for partitions created and deleted per second.
pub const CONTROLLER_MUTATION_RATE: &str = "controller_mutation_rate";
/// Kafka's quota key for new connections per second.
pub const CONNECTION_CREATION_RATE: &str = "connection_creation_rate";
/// Rates kept per quota type. Further clients share one rate.
pub const CLIENTS_MAX: usize = 100_000;

/// The client that a quota applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaClient {
    /// The name of its principal.
    pub user: String,
    /// Without the zone.
    pub client_id: String,
}

/// A resource with a quota per client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuotaType {
    /// Bytes of Produce requests per second.
    Produce,
    /// Bytes of Fetch responses per second.
    Fetch,
    /// CPU time of requests, in percent of one core.
    Request,
}

impl QuotaType {
    /// Kafka's quota key.
    pub fn key(self) -> &'static str {
        match self {
            QuotaType::Produce => "producer_byte_rate",
            QuotaType::Fetch => "consumer_byte_rate",
            QuotaType::Request => "request_percentage",
        }
    }

    fn throttle_max(self) -> Duration {
        match self {
            QuotaType::Produce | QuotaType::Fetch => THROTTLE_MAX,
            QuotaType::Request => REQUEST_THROTTLE_MAX,
        }
    }
}

/// The measured usage of all clients of this broker.
pub struct Quotas {
    cluster: Cluster,
    produce: Mutex<PrunedMap<QuotaScope, Rate>>,
    fetch: Mutex<PrunedMap<QuotaScope, Rate>>,
    request: Mutex<PrunedMap<QuotaScope, Rate>>,
    mutations: Mutex<PrunedMap<QuotaScope, TokenBucket>>,
    /// New connections by address.
    connections: Mutex<PrunedMap<QuotaScope, Rate>>,
    /// All new connections.
    accepted: Mutex<Rate>,
}

impl Quotas {
    pub fn new(cluster: Cluster) -> Quotas {
        Quotas {
            cluster,
            produce: Mutex::default(),
            fetch: Mutex::default(),
            request: Mutex::default(),
            mutations: Mutex::default(),
            connections: Mutex::default(),
            accepted: Mutex::default(),
        }
    }

    /// Whether the cluster has any quota configured.
    pub fn is_enabled(&self) -> bool {
        !self.cluster.view().quotas().is_empty()
    }

    /// Adds `amount` to a client's usage and returns its throttle time: zero while the client is within its limit.
    pub fn record(&self, quota_type: QuotaType, client: &QuotaClient, amount: f64) -> Duration {
        let view = self.cluster.view();
        let Some((limit, scope)) = effective_quota(view.quotas(), client, quota_type.key()) else {
            return Duration::ZERO;
        };
        let rates = match quota_type {
            QuotaType::Produce => &self.produce,
            QuotaType::Fetch => &self.fetch,
            QuotaType::Request => &self.request,
        };
        let mut rates = rates.lock().expect("no holder panics");
        let now = Instant::now();
        let scope = limit_scopes(&mut rates, scope, |rate| rate.is_idle(now));
        let rate = rates.entry(scope).or_default();
        rate.add(amount, now);
        rate.throttle_time(limit, now).min(quota_type.throttle_max())
    }

    /// Records partitions that a client creates or deletes (KIP-599), and returns the client's throttle time. A request
    /// may exceed the remaining quota. Until the quota has recovered, `strict` requests are rejected, and other
    /// requests are throttled (Kafka: `ControllerMutationQuotaManager`).
    ///
    /// # Errors
    /// The request is `strict` and the quota is used up. The client may retry after the returned time.
    pub fn record_mutations(&self, client: &QuotaClient, partitions: f64, strict: bool) -> Result<Duration, Duration> {
        let view = self.cluster.view();
        let quota = effective_quota(view.quotas(), client, CONTROLLER_MUTATION_RATE);
        let Some((limit, scope)) = quota else { return Ok(Duration::ZERO) };
        let mut buckets = self.mutations.lock().expect("no holder panics");
        let now = Instant::now();
        let scope = limit_scopes(&mut buckets, scope, |bucket| bucket.is_idle(now));
        let bucket = buckets.entry(scope).or_insert_with(|| TokenBucket::full(limit, now));
        let throttle_time = bucket.throttle_time(limit, now).min(THROTTLE_MAX);
        if strict && !throttle_time.is_zero() {
            return Err(throttle_time);
        }
        bucket.take(partitions);
        Ok(if strict { Duration::ZERO } else { bucket.throttle_time(limit, now).min(THROTTLE_MAX) })
    }

    /// Records a new connection from an IP address (KIP-612).
    ///
    /// # Errors
    /// The address has used up its quota. Close the connection after the returned time. It is not recorded.
    pub fn record_connection(&self, address: IpAddr) -> Result<(), Duration> {
        let view = self.cluster.view();
        let quota = effective_ip_quota(view.quotas(), address, CONNECTION_CREATION_RATE);
        let Some((limit, scope)) = quota else { return Ok(()) };
        let mut rates = self.connections.lock().expect("no holder panics");
        let now = Instant::now();
        let scope = limit_scopes(&mut rates, scope, |rate| rate.is_idle(now));
        let rate = rates.entry(scope).or_default();
        rate.add(1.0, now);
        let throttle_time = rate.throttle_time(limit, now).min(CONNECTION_THROTTLE_MAX);
        if throttle_time.is_zero() {
            return Ok(());
        }
        rate.add(-1.0, now);
        // Otherwise one address could use up the rate of the broker.
        self.accepted.lock().expect("no holder panics").add(-1.0, now);
        Err(throttle_time)
    }

    /// Records a new connection from any address. Returns the time to wait before it is accepted, so that this broker
    /// does not accept more than `limit` per second.
    pub fn record_accept(&self, limit: f64) -> Duration {
        let now = Instant::now();
        let mut rate = self.accepted.lock().expect("no holder panics");
        rate.add(1.0, now);
        rate.throttle_time(limit, now).min(CONNECTION_THROTTLE_MAX)
    }
}

/// The scope under which usage is recorded. Idle scopes are removed from time to time. If there are too many others, the
/// usage is recorded under the default scope, together with that of other clients.
fn limit_scopes<T>(
    rates: &mut PrunedMap<QuotaScope, T>,
    scope: QuotaScope,
    is_idle: impl Fn(&T) -> bool,
) -> QuotaScope {
    if rates.contains_key(&scope) {
        return scope;
    }
    rates.prune_if_grown(|_, rate| !is_idle(rate));
    if rates.len() >= CLIENTS_MAX {
        rates.retain(|_, rate| !is_idle(rate));
    }
    if rates.len() < CLIENTS_MAX { scope } else { QuotaScope::default() }
}
