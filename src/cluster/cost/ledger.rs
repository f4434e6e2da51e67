//! Collects the counters of this broker every second, and charges them to the accounts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use milepost_base::config::{Config, Prices};
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::runtime::spawn_blocking;
use milepost_raft::{APPEND_KIND, WireBytes};
use milepost_storage::{BucketRef, ObjectStore, buckets};
use milepost_types::{StorageClass, TopicId};
use milepost_wire::server::{ActiveClients, ClientTraffic, ConnectionState};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::cost::accounts::{Accounts, Charges, NO_TOPIC, TopicNames, Weights};
use crate::cost::clients::{Crossing, MisalignedClients, Zones};
use crate::cost::limited_producers::{LimitedProducer, LimitedProducers};
use crate::cost::objects::PendingRequests;
use crate::cost::stored::{BucketLayout, StoredBytes, stored_by_topic};
use crate::cost::usage::add_zone_bytes;
use crate::cost::{Dollars, MisalignedClient, ObjectAccess, TopicUsage, UNKNOWN_ZONE, Usage, ZoneBytes, kms};
use crate::metadata::{Cluster, RootState};
use crate::replica::LocalShards;
use crate::zone::{self, ZoneMapping};

const TICK: Duration = Duration::from_secs(1);
/// Stored bytes are measured this often.
const STORAGE_TICKS: u64 = 10;
/// The accounts are reviewed this often. A multiple of [`STORAGE_TICKS`].
const REVIEW_TICKS: u64 = 60;

/// The weight of a frame in addition to its bytes: the headers of a packet.
const FRAME_OVERHEAD_BYTES: u64 = 66;

/// The components that the ledger reads, in addition to the object store.
pub struct CostSources {
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub clients: Arc<ActiveClients>,
    /// The bytes without a reference that the last garbage collection by this broker has kept.
    pub unreferenced_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
}

/// The response to [`rpc::COST_REPORT`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CostReport {
    pub usage: Usage,
    pub stored_bytes: BTreeMap<String, u64>,
    pub misaligned_clients: Vec<MisalignedClient>,
    pub prices: Prices,
    pub plan_dollars_per_month: Option<f64>,
}

/// The usage of this broker since its start.
#[derive(Debug)]
pub struct CostLedger {
    pub(super) store: Arc<dyn ObjectStore>,
    prices: Prices,
    prices_with_kms: Prices,
    plan_dollars_per_month: Option<f64>,
    zone_mapping: ZoneMapping,
    object_access: Arc<ObjectAccess>,
    state: Mutex<LedgerState>,
}

#[derive(Debug)]
pub(super) struct LedgerState {
    seconds: f64,
    ticks: u64,
    pub accounts: Accounts,
    pending: PendingRequests,
    broker_bytes: ZoneBytes,
    client_bytes: ZoneBytes,
    /// By zone of the client.
    pub client_wire_bytes: BTreeMap<(String, Crossing), WireBytes>,
    pub misaligned: MisalignedClients,
    pub limited: LimitedProducers,
    /// The weights of all frames that were sent to other zones, by [`FrameContent`].
    frame_weights: [u64; 3],
}

/// The payload type of an RPC, for traffic accounting.
enum FrameContent {
    Other,
    Pointers,
    Records,
}

impl FrameContent {
    fn of(kind: u8) -> FrameContent {
        match kind {
            rpc::COMMIT | rpc::STAMPED_COMMIT | rpc::FOLLOW_REPLICA | APPEND_KIND => FrameContent::Pointers,
            rpc::JOURNAL_APPEND | rpc::JOURNAL_READ => FrameContent::Records,
            _ => FrameContent::Other,
        }
    }
}

impl CostLedger {
    pub fn new(config: &Config, store: Arc<dyn ObjectStore>) -> CostLedger {
        let state = LedgerState {
            seconds: 0.0,
            ticks: 0,
            accounts: Accounts::new(config.prices),
            pending: PendingRequests::default(),
            broker_bytes: ZoneBytes::new(),
            client_bytes: ZoneBytes::new(),
            client_wire_bytes: BTreeMap::new(),
            misaligned: MisalignedClients::default(),
            limited: LimitedProducers::default(),
            frame_weights: [0; 3],
        };
        CostLedger {
            store,
            prices: config.prices,
            prices_with_kms: kms::added_to(config.prices),
            plan_dollars_per_month: config.cost_plan_dollars_per_month,
            zone_mapping: ZoneMapping::from(config),
            object_access: Arc::default(),
            state: Mutex::new(state),
        }
    }

    /// The current prices. They include KMS while the bucket uses it for each request.
    pub fn prices(&self) -> &Prices {
        if kms::is_billed(&*self.store) { &self.prices_with_kms } else { &self.prices }
    }

    /// The cost of each account since the start. A change of the current prices does not affect earlier requests.
    pub(super) fn dollars(&self) -> Vec<(String, Dollars)> {
        let state = self.state();
        let accounts = state.accounts.by_name.iter().map(|(name, account)| {
            let mut dollars = account.usage.priced(&self.prices);
            dollars.add(&account.kms_dollars);
            (name.clone(), dollars)
        });
        accounts.collect()
    }

    /// The planned cost of the whole cluster.
    pub fn plan_dollars_per_month(&self) -> Option<f64> {
        self.plan_dollars_per_month
    }

    pub fn object_access(&self) -> &Arc<ObjectAccess> {
        &self.object_access
    }

    pub fn snapshot(&self) -> Usage {
        let state = self.state();
        Usage {
            seconds: state.seconds,
            topics: state.accounts.by_name.iter().map(|(name, account)| (name.clone(), account.usage)).collect(),
            broker_bytes: state.broker_bytes.clone(),
            client_bytes: state.client_bytes.clone(),
        }
    }

    /// The referenced bytes of each account in the shards that this broker leads. At most ten seconds old.
    pub fn stored_bytes(&self) -> BTreeMap<String, u64> {
        let state = self.state();
        let accounts = state.accounts.by_name.iter().filter(|(_, account)| account.stored_bytes > 0);
        accounts.map(|(name, account)| (name.clone(), account.stored_bytes)).collect()
    }

    /// The most expensive one first.
    pub fn misaligned_clients(&self) -> Vec<MisalignedClient> {
        self.state().misaligned.list()
    }

    pub fn limited_producers(&self) -> Vec<LimitedProducer> {
        self.state().limited.iter().cloned().collect()
    }

    /// Handles [`rpc::COST_REPORT`].
    pub fn handle_report(&self) -> RpcResponse {
        let report = CostReport {
            usage: self.snapshot(),
            stored_bytes: self.stored_bytes(),
            misaligned_clients: self.misaligned_clients(),
            prices: *self.prices(),
            plan_dollars_per_month: self.plan_dollars_per_month,
        };
        RpcResponse::Done(rmp_serde::to_vec_named(&report).expect("all keys are strings").into())
    }

    /// Runs until it is aborted.
    pub async fn run(self: Arc<Self>, sources: CostSources) {
        let sources = Arc::new(sources);
        let mut previous = Instant::now();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;
        loop {
            ticks.tick().await;
            let now = Instant::now();
            let seconds = (now - std::mem::replace(&mut previous, now)).as_secs_f64();
            let ledger = self.clone();
            let sources = sources.clone();
            if let Err(error) = spawn_blocking(move || ledger.tick(&sources, seconds)).await {
                return tracing::error!(%error, "cost accounting failed");
            }
        }
    }

    /// Charges the usage since the previous tick, which was `seconds` ago.
    fn tick(&self, sources: &CostSources, seconds: f64) {
        let view = sources.cluster.view();
        let names = |topic: TopicId| view.topic(topic).map(|topic| topic.name.as_str());
        let zones = Zones {
            mapping: &self.zone_mapping,
            known: zone::known_zones(&view),
            with_live_broker: view.brokers().filter(|broker| broker.alive).map(|broker| broker.zone.as_str()).collect(),
            local: view.broker(sources.cluster.broker_id()).map_or("", |broker| &broker.zone),
        };
        let ticks = self.state().ticks;
        let stored = ticks.is_multiple_of(STORAGE_TICKS).then(|| self.measure_stored(sources));
        // Before the requests, so that the requests of each access are among them.
        let accesses = self.object_access.take();
        let mut charges = Charges::default();
        // Before the lock of the ledger, because it waits for those of the replicas.
        let applied: Vec<_> =
            sources.shards.all().iter().flat_map(|shard| shard.replica().take_entries_by_topic()).collect();
        let mut state = self.state();
        for bucket in buckets(&*self.store) {
            let Some(counters) = bucket.store.request_counters() else { continue };
            state.pending.add(bucket_class(&bucket), counters.take());
            state.pending.add_contents(counters.take_contents());
        }
        let mut entries = state.pending.charge(accesses, &mut charges);
        for (topic, weight) in applied {
            *entries.entry(topic).or_default() += weight;
        }
        state.charge_peers(&sources.cluster, &view, zones.local, &entries, &mut charges);
        for client in sources.clients.take() {
            let traffic = client.take();
            state.list_if_limited(&client, &traffic, &names, &self.prices);
            state.charge_client(&client, &traffic, &zones, &self.prices, &mut charges);
        }
        state.misaligned.advance(seconds);
        state.limited.advance(seconds);
        let accounts = &mut state.accounts;
        if kms::is_billed(&*self.store) {
            for (topic, usage) in &charges.0 {
                accounts.account(*topic, &names).kms_dollars.add(&kms::dollars(&usage.regional));
            }
        }
        accounts.charge(charges, &names);
        accounts.by_name.values_mut().for_each(|account| account.usage.add_scaled(&account.storage_rate, seconds));
        if ticks.is_multiple_of(REVIEW_TICKS) {
            accounts.review(&names, |name| view.topic_by_name(name).is_some());
        }
        if let Some(stored) = stored {
            state.set_stored(stored, &view);
        }
        state.seconds += seconds;
        state.ticks += 1;
    }

    fn measure_stored(&self, sources: &CostSources) -> BTreeMap<TopicId, StoredBytes> {
        let layout = BucketLayout::of(&*self.store);
        let mut stored = stored_by_topic(&sources.shards, layout);
        // The controller runs garbage collection.
        if sources.cluster.root().leadership().borrow().is_ready {
            stored.entry(NO_TOPIC).or_default().add((sources.unreferenced_bytes)(), StorageClass::Regional, layout);
        }
        stored
    }

    pub(super) fn state(&self) -> MutexGuard<'_, LedgerState> {
        self.state.lock().expect("no holder panics")
    }
}

pub(super) fn bucket_class(bucket: &BucketRef) -> StorageClass {
    if bucket.zone.is_some() { StorageClass::Zonal } else { StorageClass::Regional }
}

fn or_unknown(zone: &str) -> &str {
    if zone.is_empty() { UNKNOWN_ZONE } else { zone }
}

impl LedgerState {
    /// Charges the bytes that this broker has sent to brokers in other zones; these charge the other direction. The part of
    /// the frames with commits and log entries is divided by `entries`, that of the journal by the bytes written to it.
    fn charge_peers(
        &mut self,
        cluster: &Cluster,
        view: &RootState,
        local: &str,
        entries: &Weights,
        charges: &mut Charges,
    ) {
        let zone_of = |node| view.broker_by_node(node).map_or("", |broker| broker.zone.as_str());
        let is_crossing = |node| !local.is_empty() && !["", local].contains(&zone_of(node));
        let mut crossed_bytes = 0.0;
        for (node, bytes) in cluster.node().take_sent_wire_bytes() {
            add_zone_bytes(&mut self.broker_bytes, or_unknown(local), or_unknown(zone_of(node)), bytes);
            crossed_bytes += if is_crossing(node) { bytes as f64 } else { 0.0 };
        }
        let mut weights = [0; 3];
        for traffic in cluster.node().traffic().into_iter().filter(|traffic| is_crossing(traffic.peer)) {
            weights[FrameContent::of(traffic.kind) as usize] +=
                traffic.bytes_sent + traffic.frames_sent * FRAME_OVERHEAD_BYTES;
        }
        let previous = std::mem::replace(&mut self.frame_weights, weights);
        let [others, pointers, records] = [0, 1, 2].map(|index| weights[index].saturating_sub(previous[index]) as f64);
        let [pointer_bytes, record_bytes] =
            [pointers, records].map(|weight| crossed_bytes * (weight / (others + pointers + records).max(1.0)));
        charges.divide(&TopicUsage { cross_zone_bytes: pointer_bytes, ..TopicUsage::default() }, entries);
        // A broker that is only a backup sends nothing but acknowledgements, one for each commit.
        let journal = self.pending.journal_weights();
        let journal = if journal.is_empty() { entries } else { journal };
        charges.divide(&TopicUsage { cross_zone_bytes: record_bytes, ..TopicUsage::default() }, journal);
        charges.of(NO_TOPIC).cross_zone_bytes += (crossed_bytes - pointer_bytes - record_bytes).max(0.0);
    }

    fn list_if_limited(
        &mut self,
        client: &ConnectionState,
        traffic: &ClientTraffic,
        names: TopicNames,
        prices: &Prices,
    ) {
        if let Some((topic, _)) = traffic.topics.iter().max_by_key(|(_, records)| records.received)
            && let Some(verdict) = client.window.take_verdict()
            && let Some(topic) = names(*topic)
        {
            self.limited.add(client, topic, verdict, prices);
        }
    }

    /// Charges both directions of a connection to the topics of its records.
    fn charge_client(
        &mut self,
        client: &ConnectionState,
        traffic: &ClientTraffic,
        zones: &Zones,
        prices: &Prices,
        charges: &mut Charges,
    ) {
        let bytes = traffic.wire.received + traffic.wire.sent;
        let zone = zones.locate(client);
        let crossing = zones.crossing(zone);
        let zone = zone.unwrap_or(UNKNOWN_ZONE);
        add_zone_bytes(&mut self.client_bytes, zone, or_unknown(zones.local), bytes);
        let wire = self.client_wire_bytes.entry((zone.to_owned(), crossing)).or_default();
        wire.received += traffic.wire.received;
        wire.sent += traffic.wire.sent;
        for (topic, records) in &traffic.topics {
            let usage = charges.of(*topic);
            usage.received_bytes += records.received as f64;
            usage.sent_bytes += records.sent as f64;
        }
        if crossing == Crossing::No {
            return;
        }
        let weights = traffic.topics.iter().map(|(topic, records)| (*topic, (records.received + records.sent) as f64));
        charges.divide(&zones.usage(crossing, bytes), &weights.collect());
        // Connections without records, such as those to coordinators, cross zones even with correct settings.
        if !traffic.topics.is_empty() && !zones.local.is_empty() {
            self.misaligned.add(client, bytes, zones, prices);
        }
    }

    fn set_stored(&mut self, stored: BTreeMap<TopicId, StoredBytes>, view: &RootState) {
        let names = |topic: TopicId| view.topic(topic).map(|topic| topic.name.as_str());
        for account in self.accounts.by_name.values_mut() {
            account.stored_bytes = 0;
            account.storage_rate = TopicUsage::default();
        }
        for (topic, stored) in stored {
            let account = self.accounts.account(topic, &names);
            account.stored_bytes = account.stored_bytes.saturating_add(stored.bytes);
            account.storage_rate.add(&stored.rate);
            self.accounts.add_recent(topic, &stored.rate, STORAGE_TICKS as f64);
        }
    }
}
