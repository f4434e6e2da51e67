//! A store that injects faults, for tests and benches: latency, errors, lost responses, delayed effects, calls that
//! never return, incomplete listings. The same seed gives the same faults for the same sequence of calls.

use std::collections::{BTreeMap, VecDeque};
use std::f64::consts::TAU;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use milepost_types::ByteRange;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::{ChunkedBytes, KeyPrefix, ListPage, ListStart, ObjectKey, ObjectMetadata, ObjectStore, StorageError};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreOperation {
    Put,
    /// Whole or ranged.
    Get,
    Head,
    List,
    Delete,
    Now,
}

impl StoreOperation {
    /// The name in errors.
    fn name(self) -> &'static str {
        match self {
            StoreOperation::Put => "put",
            StoreOperation::Get => "get",
            StoreOperation::Head => "head",
            StoreOperation::List => "list",
            StoreOperation::Delete => "delete",
            StoreOperation::Now => "now",
        }
    }
}

#[derive(Debug, Clone)]
pub enum StoreFault {
    /// [`StorageError::Retryable`], without effect.
    Retryable,
    /// [`StorageError::OutcomeUnknown`], without effect.
    Unknown,
    /// [`StorageError::Refused`], without effect.
    Refused,
    /// [`StorageError::Full`], without effect.
    Full,
    /// Panics, without effect.
    Panic,
    /// Takes effect, but returns [`StorageError::OutcomeUnknown`].
    LostResponse,
    /// Returns [`StorageError::OutcomeUnknown`] and takes effect after this time.
    LateEffect(Duration),
    /// Returns [`StorageError::OutcomeUnknown`] and takes effect when the gate is opened.
    LateEffectAt(FaultGate),
    /// Never returns and has no effect.
    Hang,
    /// Never returns; takes effect when the gate is opened, even if the caller no longer waits.
    HangWithLateEffectAt(FaultGate),
    /// Waits at the gate, then returns [`StorageError::Refused`], without effect.
    RefusedAt(FaultGate),
    /// Waits at the gate, then continues normally.
    WaitAt(FaultGate),
    /// A page of a listing lacks every second key. No effect on other operations.
    IncompleteList,
}

/// Lets a test wait for a call and decide when it continues.
#[derive(Debug, Clone)]
pub struct FaultGate {
    arrived: Arc<Semaphore>,
    opened: Arc<Semaphore>,
}

impl Default for FaultGate {
    fn default() -> Self {
        FaultGate { arrived: Arc::new(Semaphore::new(0)), opened: Arc::new(Semaphore::new(0)) }
    }
}

impl FaultGate {
    /// Returns once for each call that reaches the gate, and once for each delayed effect.
    pub async fn wait_for_call(&self) {
        self.arrived.acquire().await.expect("never closed").forget();
    }

    /// Lets one call pass, now or when it arrives.
    pub fn open(&self) {
        self.opened.add_permits(1);
    }

    async fn pass(&self) {
        self.arrived.add_permits(1);
        self.opened.acquire().await.expect("never closed").forget();
    }
}

/// A log-normal distribution through two of its quantiles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Latency {
    pub p50: Duration,
    pub p99: Duration,
}

impl Latency {
    fn sample(&self, rng: &mut StdRng) -> Duration {
        let median = self.p50.as_secs_f64();
        let p99 = self.p99.as_secs_f64();
        if median == 0.0 || p99 <= median {
            return self.p50;
        }
        // Box-Muller; 2.326 is the 99th percentile of the normal distribution.
        let normal = (-2.0 * (1.0 - rng.random::<f64>()).ln()).sqrt() * (TAU * rng.random::<f64>()).cos();
        Duration::from_secs_f64(median * ((p99 / median).ln() / 2.326 * normal).exp())
    }
}

/// Wraps a store and injects faults. Clones share faults and counters.
#[derive(Debug, Clone)]
pub struct FaultyStore {
    inner: Arc<dyn ObjectStore>,
    state: Arc<Mutex<FaultState>>,
}

#[derive(Debug)]
struct FaultState {
    rng: StdRng,
    /// Faults for the next calls, one each.
    next: BTreeMap<StoreOperation, VecDeque<StoreFault>>,
    /// Faults for all later calls, with their probabilities.
    rates: Vec<(StoreOperation, f64, StoreFault)>,
    latency: BTreeMap<StoreOperation, Latency>,
    calls: BTreeMap<StoreOperation, u64>,
}

impl FaultyStore {
    /// Forwards all calls until faults are injected.
    pub fn new(inner: Arc<dyn ObjectStore>, seed: u64) -> FaultyStore {
        let state = FaultState {
            rng: StdRng::seed_from_u64(seed),
            next: BTreeMap::new(),
            rates: Vec::new(),
            latency: BTreeMap::new(),
            calls: BTreeMap::new(),
        };
        FaultyStore { inner, state: Arc::new(Mutex::new(state)) }
    }

    /// The next call of this operation without an injected fault gets this one.
    pub fn inject(&self, operation: StoreOperation, fault: StoreFault) {
        self.locked(|state| state.next.entry(operation).or_default().push_back(fault));
    }

    pub fn inject_put(&self, fault: StoreFault) {
        self.inject(StoreOperation::Put, fault);
    }

    pub fn inject_get(&self, fault: StoreFault) {
        self.inject(StoreOperation::Get, fault);
    }

    /// Each call of this operation gets the fault with this probability, in addition to earlier rates.
    pub fn inject_at_rate(&self, operation: StoreOperation, probability: f64, fault: StoreFault) {
        self.locked(|state| state.rates.push((operation, probability, fault)));
    }

    pub fn set_latency(&self, operation: StoreOperation, latency: Latency) {
        self.locked(|state| state.latency.insert(operation, latency));
    }

    /// Removes all faults; latencies and counters stay.
    pub fn clear_faults(&self) {
        self.locked(|state| {
            state.next.clear();
            state.rates.clear();
        });
    }

    /// Number of calls so far, whatever their result.
    pub fn call_count(&self, operation: StoreOperation) -> u64 {
        self.locked(|state| state.calls.get(&operation).copied().unwrap_or(0))
    }

    /// Brokers access claims, archive and fence at any time. These must not take the fault that is meant for the next
    /// object, so they are neither counted nor failed unless the operation has a rate of faults.
    fn forwards(&self, operation: StoreOperation, key: &ObjectKey) -> bool {
        key.is_periodic() && self.locked(|state| state.rates.iter().all(|(faulty, ..)| *faulty != operation))
    }

    fn locked<T>(&self, f: impl FnOnce(&mut FaultState) -> T) -> T {
        f(&mut self.state.lock().expect("nothing panics under this lock"))
    }

    /// Counts the call, waits for its latency and returns its fault.
    async fn start_call(&self, operation: StoreOperation) -> Option<StoreFault> {
        let (latency, fault) = self.draw(operation);
        if !latency.is_zero() {
            sleep(latency).await;
        }
        fault
    }

    fn draw(&self, operation: StoreOperation) -> (Duration, Option<StoreFault>) {
        self.locked(|state| {
            *state.calls.entry(operation).or_default() += 1;
            let latency = state.latency.get(&operation).map_or(Duration::ZERO, |l| l.sample(&mut state.rng));
            let queued = state.next.get_mut(&operation).and_then(VecDeque::pop_front);
            let fault = queued.or_else(|| {
                let rates = state.rates.iter().filter(|(faulty_operation, ..)| *faulty_operation == operation);
                // Draw for every rate, so that one fault does not change the draws of later calls.
                let drawn: Vec<_> = rates.filter(|(_, p, _)| state.rng.random::<f64>() < *p).collect();
                drawn.first().map(|(.., fault)| fault.clone())
            });
            (latency, fault)
        })
    }

    /// Runs a call with its latency and fault. `call` owns its arguments, because a delayed effect outlives the caller.
    async fn call<T: Send + 'static>(
        &self,
        operation: StoreOperation,
        call: impl Future<Output = Result<T, StorageError>> + Send + 'static,
    ) -> Result<T, StorageError> {
        let fault = self.start_call(operation).await;
        run_with_fault(operation.name(), fault, call).await
    }
}

async fn run_with_fault<T: Send + 'static>(
    operation: &'static str,
    fault: Option<StoreFault>,
    call: impl Future<Output = Result<T, StorageError>> + Send + 'static,
) -> Result<T, StorageError> {
    match fault {
        None | Some(StoreFault::IncompleteList) => call.await,
        Some(StoreFault::WaitAt(gate)) => {
            gate.pass().await;
            call.await
        }
        Some(StoreFault::Retryable) => Err(StorageError::retryable(operation, "injected")),
        Some(StoreFault::Unknown) => Err(StorageError::outcome_unknown(operation, "injected")),
        Some(StoreFault::Refused) => Err(StorageError::refused(operation, "injected")),
        Some(StoreFault::Full) => Err(StorageError::full(operation, "injected")),
        Some(StoreFault::Panic) => panic!("injected panic of {operation}"),
        Some(StoreFault::LostResponse) => {
            call.await?;
            Err(StorageError::outcome_unknown(operation, "injected: response lost"))
        }
        Some(StoreFault::LateEffect(delay)) => {
            tokio::spawn(async move {
                sleep(delay).await;
                // The caller has already received an error.
                let _ = call.await;
            });
            Err(StorageError::outcome_unknown(operation, "injected: delayed effect"))
        }
        Some(StoreFault::LateEffectAt(gate)) => {
            tokio::spawn(run_at_gate(gate, call));
            Err(StorageError::outcome_unknown(operation, "injected: delayed effect"))
        }
        Some(StoreFault::HangWithLateEffectAt(gate)) => {
            tokio::spawn(run_at_gate(gate, call));
            std::future::pending().await
        }
        Some(StoreFault::Hang) => std::future::pending().await,
        Some(StoreFault::RefusedAt(gate)) => {
            gate.pass().await;
            Err(StorageError::refused(operation, "injected"))
        }
    }
}

/// Runs a delayed effect when the gate is opened, then signals the gate again.
async fn run_at_gate<T>(gate: FaultGate, call: impl Future<Output = Result<T, StorageError>>) {
    gate.pass().await;
    // The caller no longer waits for the result.
    let _ = call.await;
    gate.arrived.add_permits(1);
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_if_absent(&self, key: &ObjectKey, bytes: ChunkedBytes) -> Result<(), StorageError> {
        if self.forwards(StoreOperation::Put, key) {
            return self.inner.put_if_absent(key, bytes).await;
        }
        let store = self.inner.clone();
        let key = key.clone();
        self.call(StoreOperation::Put, async move { store.put_if_absent(&key, bytes).await }).await
    }

    async fn get(&self, key: &ObjectKey) -> Result<Bytes, StorageError> {
        if self.forwards(StoreOperation::Get, key) {
            return self.inner.get(key).await;
        }
        let store = self.inner.clone();
        let key = key.clone();
        self.call(StoreOperation::Get, async move { store.get(&key).await }).await
    }

    async fn get_range(&self, key: &ObjectKey, range: ByteRange) -> Result<Bytes, StorageError> {
        let store = self.inner.clone();
        let key = key.clone();
        self.call(StoreOperation::Get, async move { store.get_range(&key, range).await }).await
    }

    async fn head(&self, key: &ObjectKey) -> Result<ObjectMetadata, StorageError> {
        if self.forwards(StoreOperation::Head, key) {
            return self.inner.head(key).await;
        }
        let store = self.inner.clone();
        let key = key.clone();
        self.call(StoreOperation::Head, async move { store.head(&key).await }).await
    }

    async fn list(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        let store = self.inner.clone();
        let prefix = prefix.clone();
        let fault = self.start_call(StoreOperation::List).await;
        let is_incomplete = matches!(fault, Some(StoreFault::IncompleteList));
        let list = async move { store.list(&prefix, start).await };
        let mut page = run_with_fault(StoreOperation::List.name(), fault, list).await?;
        if is_incomplete {
            page.objects = page.objects.into_iter().step_by(2).collect();
        }
        Ok(page)
    }

    async fn delete(&self, keys: &[ObjectKey]) -> Result<(), StorageError> {
        if keys.first().is_some_and(|key| self.forwards(StoreOperation::Delete, key)) {
            return self.inner.delete(keys).await;
        }
        let store = self.inner.clone();
        let keys = keys.to_vec();
        self.call(StoreOperation::Delete, async move { store.delete(&keys).await }).await
    }

    async fn now(&self) -> Result<SystemTime, StorageError> {
        let store = self.inner.clone();
        self.call(StoreOperation::Now, async move { store.now().await }).await
    }
}

#[cfg(test)]
#[path = "fault_test.rs"]
mod tests;
