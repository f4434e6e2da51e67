use std::collections::{BTreeMap, VecDeque};
use std::f64::consts::TAU;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use hyper::{Method, Uri};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::settings::{BucketSettings, Rejection};

/// The 99th percentile of the standard normal distribution.
const NORMAL_P99: f64 = 2.326;

/// Kind of S3 request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    Put,
    Get,
    Head,
    List,
    Delete,
}

impl Operation {
    pub(super) fn of(method: &Method, uri: &Uri) -> Operation {
        match *method {
            Method::PUT => Operation::Put,
            Method::HEAD => Operation::Head,
            Method::POST | Method::DELETE => Operation::Delete,
            _ if uri.query().is_some_and(|query| query.contains("list-type=")) => Operation::List,
            _ => Operation::Get,
        }
    }

    pub(super) fn is_write(self) -> bool {
        matches!(self, Operation::Put | Operation::Delete)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum S3Fault {
    /// Status 500; the request has no effect.
    InternalError,
    /// Status 503; the request has no effect.
    SlowDown,
    /// Status 409; the request has no effect.
    Conflict,
    /// Status 412 whether or not the object exists; the request has no effect.
    PreconditionFailed,
    /// The request takes effect, but the connection is closed without a response.
    LostResponse,
    /// The connection is closed immediately; the request takes effect after this delay.
    LateMs(u64),
    /// The connection is closed without a response after this delay; the request has no effect.
    HangMs(u64),
    /// The connection is closed in the middle of the response body.
    TruncatedBody,
    /// Half of the response body is missing, and Content-Length matches the half that is sent.
    ShortBody,
    /// The response body is sent over this time.
    SlowBodyMs(u64),
}

/// Request statistics, injected faults and the settings of the bucket.
#[derive(Debug, Default)]
pub struct Control {
    state: Mutex<ControlState>,
    outage_started: Notify,
}

#[derive(Debug, Default)]
struct ControlState {
    all: RequestCounts,
    callers: BTreeMap<IpAddr, RequestCounts>,
    faults: BTreeMap<Operation, VecDeque<S3Fault>>,
    rates: Vec<(Operation, f64, S3Fault)>,
    latency_p99: BTreeMap<Operation, Duration>,
    outage: Duration,
    settings: BucketSettings,
    initial_keys: BTreeMap<String, String>,
    /// Requests with an unknown or expired access key.
    rejected: u64,
}

#[derive(Debug, Default, Serialize)]
struct RequestCounts {
    requests: BTreeMap<Operation, u64>,
    bytes_in: u64,
    bytes_out: u64,
    /// Requests with an injected fault.
    hit: BTreeMap<Operation, u64>,
}

/// The body of `POST /_milepost/faults`, as `{"operation": "put", "count": 3, "fault": "slow_down"}`, `{"operation":
/// "get", "fault": {"hang_ms": 2000}}` or, until `DELETE /_milepost/faults`, `{"operation": "put", "rate": 0.5,
/// "fault": "conflict"}`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FaultRequest {
    operation: Operation,
    count: Option<u16>,
    rate: Option<f64>,
    fault: S3Fault,
}

impl Control {
    pub(super) fn new(access_key: String, secret_key: String) -> Control {
        let state = ControlState { initial_keys: [(access_key, secret_key)].into(), ..ControlState::default() };
        Control { state: Mutex::new(state), outage_started: Notify::new() }
    }

    /// Reads or changes the settings.
    pub fn with_settings<T>(&self, f: impl FnOnce(&mut BucketSettings) -> T) -> T {
        self.with_state(|state| f(&mut state.settings))
    }

    pub(super) fn secret_of(&self, access_key: &str) -> Result<String, Rejection> {
        self.with_state(|state| {
            let keys = if state.settings.keys.is_empty() { &state.initial_keys } else { &state.settings.keys };
            let secret = if state.settings.expired.iter().any(|expired| expired == access_key) {
                Err(Rejection::Expired)
            } else {
                keys.get(access_key).cloned().ok_or(Rejection::Unknown)
            };
            state.rejected += u64::from(secret.is_err());
            secret
        })
    }

    /// Injects the fault into the next `count` requests of this kind, after faults that were queued earlier.
    pub fn inject(&self, operation: Operation, count: u16, fault: S3Fault) {
        self.with_state(|state| {
            state.faults.entry(operation).or_default().extend((0..count).map(|_| fault));
        });
    }

    /// Injects the fault into each request of this kind with this probability, in addition to earlier rates, until
    /// [`Control::clear_faults`].
    pub fn inject_at_rate(&self, operation: Operation, probability: f64, fault: S3Fault) {
        self.with_state(|state| state.rates.push((operation, probability, fault)));
    }

    /// Removes all queued faults and all fault rates.
    pub fn clear_faults(&self) {
        self.with_state(|state| {
            state.faults.clear();
            state.rates.clear();
        });
    }

    /// Makes the latency of these requests log-normal. The configured latency is the median; if it is zero, it stays so.
    pub fn set_latency_p99(&self, operation: Operation, p99: Duration) {
        self.with_state(|state| state.latency_p99.insert(operation, p99));
    }

    pub(super) fn draw_latency(&self, operation: Operation, median: Duration) -> Duration {
        let p99 = self.with_state(|state| state.latency_p99.get(&operation).copied());
        let Some(p99) = p99.filter(|p99| !median.is_zero() && *p99 > median) else { return median };
        // The Box-Muller transform.
        let normal = (-2.0 * (1.0 - rand::random::<f64>()).ln()).sqrt() * (TAU * rand::random::<f64>()).cos();
        median.mul_f64(p99.div_duration_f64(median).powf(normal / NORMAL_P99))
    }

    /// Closes all connections and refuses new ones for this time.
    pub fn start_outage(&self, time: Duration) {
        self.with_state(|state| state.outage = time);
        self.outage_started.notify_one();
    }

    pub(super) async fn next_outage(&self) -> Duration {
        self.outage_started.notified().await;
        self.with_state(|state| state.outage)
    }

    pub fn requests(&self, operation: Operation) -> u64 {
        self.with_state(|state| state.all.requests.get(&operation).copied().unwrap_or(0))
    }

    /// Totals of all clients, and of each client by IP address.
    pub fn stats(&self) -> serde_json::Value {
        self.with_state(|state| {
            let RequestCounts { requests, hit, bytes_in, bytes_out } = &state.all;
            let callers = &state.callers;
            serde_json::json!({
                "requests": requests, "hit": hit, "bytes_in": bytes_in, "bytes_out": bytes_out, "callers": callers,
                "rejected": state.rejected,
            })
        })
    }

    pub(super) fn add_json(&self, body: &[u8]) -> serde_json::Result<()> {
        let FaultRequest { operation, count, rate, fault } = serde_json::from_slice(body)?;
        match rate {
            Some(rate) => self.inject_at_rate(operation, rate, fault),
            None => self.inject(operation, count.unwrap_or(1), fault),
        }
        Ok(())
    }

    /// Counts a request when its header has arrived, even if the client does not wait for the response.
    pub(super) fn record_request(&self, client: IpAddr, operation: Operation) {
        self.with_state(|state| {
            for counts in [&mut state.all, state.callers.entry(client).or_default()] {
                *counts.requests.entry(operation).or_default() += 1;
            }
        });
    }

    /// Counts the bytes of a request body. Returns the fault to inject, if any.
    pub(super) fn record_body(&self, client: IpAddr, operation: Operation, bytes_in: u64) -> Option<S3Fault> {
        self.with_state(|state| {
            let queued = state.faults.get_mut(&operation).and_then(VecDeque::pop_front);
            let mut rates = state.rates.iter().filter(|(faulty, ..)| *faulty == operation);
            let drawn = || rates.find(|(_, p, _)| rand::random::<f64>() < *p).map(|(.., fault)| *fault);
            let fault = queued.or_else(drawn);
            for counts in [&mut state.all, state.callers.entry(client).or_default()] {
                counts.bytes_in += bytes_in;
                if fault.is_some() {
                    *counts.hit.entry(operation).or_default() += 1;
                }
            }
            fault
        })
    }

    pub(super) fn record_response(&self, client: IpAddr, bytes_out: u64) {
        self.with_state(|state| {
            state.all.bytes_out += bytes_out;
            state.callers.entry(client).or_default().bytes_out += bytes_out;
        });
    }

    fn with_state<T>(&self, f: impl FnOnce(&mut ControlState) -> T) -> T {
        f(&mut self.state.lock().expect("lock is not poisoned"))
    }
}
