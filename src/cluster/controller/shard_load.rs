//! Measures how many bytes clients produce and consume through the brokers of each zone, by shard, for the serving planner, and
//! distributes the PUT requests of a zone over its brokers.
//!
//! Every broker counts the bytes of its clients. The controller collects the counts, and writes the loads to the cluster
//! metadata only if they require other serving brokers. So the next controller makes the same plan before it has measured
//! anything.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::join_all;
use milepost_base::rpc::{self, RpcResponse};
use milepost_raft::COMMIT_TIME_MAX;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{BrokerId, ShardId};
use tokio::time::{Instant, interval};
use tracing::{debug, info};

use crate::controller::serving_planner::serving_changes;
use crate::metadata::{ANY_ZONE, BrokerRegistration, Cluster, RootEntry, RootState};

const MEASURE_INTERVAL: Duration = Duration::from_secs(30);
/// The loads are means of about this many measurements, so that serving brokers do not follow short peaks.
const MEASUREMENTS_IN_MEAN: u32 = 20;
/// The loads are compared with the current serving brokers after this many measurements.
const MEASUREMENTS_PER_PLAN: u32 = 10;
/// A broker that gets no new share of the PUT requests returns to its own budget after this time.
pub const PUT_SHARE_VALID: Duration = Duration::from_secs(100);
/// More than an object store accepts.
const PUTS_PER_SECOND_MAX: f64 = 1e6;
/// More than a broker can serve, in KB.
const LOAD_MAX: f64 = 1e9;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const PROPOSE_TIMEOUT: Duration = COMMIT_TIME_MAX;

/// Bytes that clients have produced and consumed through this broker, by shard.
#[derive(Debug, Default)]
pub struct ServedBytes {
    by_shard: Mutex<HashMap<ShardId, u64>>,
    live_at: Mutex<Option<Instant>>,
}

impl ServedBytes {
    /// Records traffic of a producer, or of a consumer at the end of the log.
    pub fn mark_live(&self) {
        *self.live_at.lock().expect("no holder panics") = Some(Instant::now());
    }

    /// Whether there was such traffic in the last second.
    pub fn has_live_clients(&self) -> bool {
        self.live_at.lock().expect("no holder panics").is_some_and(|at| at.elapsed() < Duration::from_secs(1))
    }

    pub fn add_produced(&self, shard: ShardId, bytes: u64) {
        *self.by_shard.lock().expect("no holder panics").entry(shard).or_default() += bytes;
    }

    /// Consuming a byte takes about a quarter of the CPU time of producing it.
    pub fn add_consumed(&self, shard: ShardId, bytes: u64) {
        self.add_produced(shard, bytes / 4);
    }

    /// The response to [`rpc::REPORT_LOAD`]. `puts_per_second` is the PUT budget that this broker is configured with.
    pub fn report(&self, puts_per_second: f64) -> RpcResponse {
        let by_shard = self.by_shard.lock().expect("no holder panics");
        let mut body = BytesMut::new();
        body.put_f64(puts_per_second);
        varint::put(&mut body, by_shard.len() as u64);
        for (shard, bytes) in &*by_shard {
            varint::put(&mut body, shard.0.into());
            varint::put(&mut body, *bytes);
        }
        RpcResponse::Done(body.freeze())
    }
}

/// The PUT requests per second that the controller assigns to this broker with [`rpc::REPORT_LOAD`], if any.
pub fn assigned_put_share(request: &[u8]) -> Option<f64> {
    VarintReader::new(request).array().map(f64::from_be_bytes).ok()
}

#[derive(Debug, Clone, PartialEq)]
struct LoadReport {
    broker: BrokerId,
    zone: String,
    /// The PUT requests that the broker adds to the budget of its zone.
    puts_per_second: f64,
    bytes: HashMap<ShardId, u64>,
}

impl LoadReport {
    fn decode(broker: &BrokerRegistration, body: &[u8]) -> Result<LoadReport, MalformedBytes> {
        let mut r = VarintReader::new(body);
        let puts_per_second = f64::from_be_bytes(r.array()?);
        if !(0.0..=PUTS_PER_SECOND_MAX).contains(&puts_per_second) {
            return Err(MalformedBytes);
        }
        let bytes = (0..r.count(2)?).map(|_| Ok((ShardId(r.int()?), r.u64()?))).collect::<Result<_, _>>()?;
        r.finish()?;
        Ok(LoadReport { broker: broker.id, zone: broker.zone.clone(), puts_per_second, bytes })
    }
}

/// Runs on every broker; works only while this broker leads the root shard.
pub async fn measure_shard_loads(cluster: Cluster) {
    let mut ticks = interval(MEASURE_INTERVAL);
    let mut loads = ShardLoads::default();
    loop {
        ticks.tick().await;
        if !cluster.root().leadership().borrow().is_ready {
            loads = ShardLoads::default();
            continue;
        }
        let view = cluster.view();
        let calls = view.brokers().filter(|broker| broker.alive).map(async |broker| {
            let body = call(&cluster, broker, None).await?;
            LoadReport::decode(broker, &body).ok()
        });
        let reports = join_all(calls).await;
        loads.add_measurement(reports.into_iter().flatten().collect());
        let shares = loads.put_shares.iter().filter_map(|(id, share)| Some((view.broker(*id)?, *share)));
        join_all(shares.map(async |(broker, share)| call(&cluster, broker, Some(share)).await)).await;
        if loads.measurements.is_multiple_of(MEASUREMENTS_PER_PLAN)
            && let Some(entry) = loads.new_loads(&view)
        {
            info!("the load of the shards has changed, assigning other serving brokers");
            if let Err(e) = cluster.propose(entry, PROPOSE_TIMEOUT).await {
                debug!(error = %e, "loads not written, retrying later");
            }
        }
    }
}

async fn call(cluster: &Cluster, broker: &BrokerRegistration, put_share: Option<f64>) -> Option<Bytes> {
    let request = put_share.map(|share| Bytes::copy_from_slice(&share.to_be_bytes())).unwrap_or_default();
    match cluster.node().call(broker.node, rpc::REPORT_LOAD, request, CALL_TIMEOUT).await.map(RpcResponse::decode) {
        Ok(Ok(RpcResponse::Done(body))) => Some(body),
        _ => None,
    }
}

#[derive(Default)]
struct ShardLoads {
    /// The latest count of each broker.
    counted: HashMap<BrokerId, HashMap<ShardId, u64>>,
    /// Mean bytes between two measurements, by zone.
    means: BTreeMap<String, BTreeMap<ShardId, f64>>,
    measurements: u32,
    /// PUT requests per second of each broker.
    put_shares: HashMap<BrokerId, f64>,
}

impl ShardLoads {
    fn add_measurement(&mut self, reports: Vec<LoadReport>) {
        let mut new_bytes: HashMap<(&str, ShardId), u64> = HashMap::new();
        let mut by_broker: Vec<(&LoadReport, u64)> = Vec::new();
        for report in &reports {
            // Nothing is known about the time before the first count.
            let previous = self.counted.insert(report.broker, report.bytes.clone());
            let previous = previous.as_ref().unwrap_or(&report.bytes);
            let mut of_broker = 0;
            for (shard, count) in &report.bytes {
                let before = previous.get(shard).copied().unwrap_or_default();
                // The counts of a broker that has restarted begin at zero.
                let bytes = count.checked_sub(before).unwrap_or(*count);
                of_broker = bytes.saturating_add(of_broker);
                for zone in BTreeSet::from([&*report.zone, ANY_ZONE]) {
                    let sum = new_bytes.entry((zone, *shard)).or_default();
                    *sum = bytes.saturating_add(*sum);
                }
            }
            by_broker.push((report, of_broker));
        }
        self.put_shares = put_shares(&by_broker);
        self.measurements += 1;
        // The first measurement has no duration.
        let weight = 1.0 / f64::from((self.measurements - 1).clamp(1, MEASUREMENTS_IN_MEAN));
        self.means.values_mut().flat_map(|shards| shards.values_mut()).for_each(|mean| *mean *= 1.0 - weight);
        for ((zone, shard), bytes) in new_bytes {
            let mean = self.means.entry(zone.to_owned()).or_default().entry(shard).or_default();
            *mean += weight * bytes as f64;
        }
    }

    /// The entry with the measured loads, if other serving brokers are needed for them.
    fn new_loads(&self, view: &RootState) -> Option<RootEntry> {
        let kb_per_second = |mean: f64| (mean / 1e3 / MEASURE_INTERVAL.as_secs_f64()).min(LOAD_MAX) as u64;
        let loads_in = |shard: ShardId| {
            let by_zone =
                self.means.iter().map(|(zone, shards)| (zone.clone(), shards.get(&shard).map(|m| kb_per_second(*m))));
            by_zone.filter_map(|(zone, load)| Some((zone, load.filter(|load| *load > 0)?))).collect()
        };
        let entry = RootEntry::SetLoads { shards: view.shards().map(|shard| (shard.id, loads_in(shard.id))).collect() };
        let mut with_loads = view.clone();
        with_loads.apply(entry.clone());
        let is_changed = with_loads.shards().zip(view.shards()).any(|(new, old)| new.load != old.load);
        (is_changed && !serving_changes(&with_loads, |_| true).is_empty()).then_some(entry)
    }
}

/// Divides the PUT requests of each zone among the brokers with load: half like their own budgets, and half like their bytes.
/// The others keep half of their own budget, so that they can take over. They do not use it before the next measurement.
fn put_shares(by_broker: &[(&LoadReport, u64)]) -> HashMap<BrokerId, f64> {
    let share = |(report, bytes): &(&LoadReport, u64)| {
        let in_zone = || by_broker.iter().filter(|(other, _)| other.zone == report.zone);
        let zone_bytes = in_zone().fold(0, |sum: u64, (_, bytes)| sum.saturating_add(*bytes));
        let own = report.puts_per_second;
        if zone_bytes == 0 || own == 0.0 {
            return (report.broker, own);
        }
        if *bytes == 0 {
            return (report.broker, own / 2.0);
        }
        let zone_budget: f64 = in_zone().map(|(other, _)| other.puts_per_second).sum();
        let of_active: f64 = in_zone().filter(|(_, bytes)| *bytes > 0).map(|(other, _)| other.puts_per_second).sum();
        (report.broker, zone_budget * (own / of_active + *bytes as f64 / zone_bytes as f64) / 2.0)
    };
    by_broker.iter().map(share).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::sample;

    const MB: u64 = 1_000_000;

    fn assign(view: &mut RootState) {
        for entry in serving_changes(view, |_| true) {
            view.apply(entry);
        }
    }

    fn measure(loads: &mut ShardLoads, counts: &[(i32, &str, u64, u64)]) {
        let report = |(broker, zone, first, second): &(i32, &str, u64, u64)| LoadReport {
            broker: BrokerId(*broker),
            zone: (*zone).to_owned(),
            puts_per_second: 10.0,
            bytes: HashMap::from([(ShardId(1), *first), (ShardId(2), *second)]),
        };
        loads.add_measurement(counts.iter().map(report).collect());
    }

    #[test]
    fn busy_shards_get_more_serving_brokers_and_even_loads_change_nothing() {
        let mut view = sample::cluster(&["a", "a", "a"]);
        assign(&mut view);
        let mut loads = ShardLoads::default();
        measure(&mut loads, &[(0, "a", 900 * MB, 0), (1, "a", 0, 900 * MB)]);
        assert_eq!(loads.new_loads(&view), None, "what was counted before the first measurement is not load");
        // 10 MB/s in shard 1, and a broker that has restarted.
        measure(&mut loads, &[(0, "a", 1_200 * MB, 0), (1, "a", 0, 3 * MB)]);
        let entry = loads.new_loads(&view).expect("one broker serves most of the load");
        let RootEntry::SetLoads { shards } = &entry else { panic!("{entry:?}") };
        let expected = |load| BTreeMap::from([(ANY_ZONE.to_owned(), load), ("a".to_owned(), load)]);
        assert_eq!(shards[..2], [(ShardId(1), expected(10_000)), (ShardId(2), expected(100))]);
        view.apply(entry);
        assign(&mut view);
        let shard = view.shard(ShardId(1)).unwrap();
        let brokers: BTreeSet<_> = (0..128).map(|slice| shard.serving_broker("a", slice)).collect();
        assert_eq!(brokers.len(), 3);
        assert_eq!(loads.new_loads(&view), None);
    }

    #[test]
    fn the_put_requests_of_a_zone_go_to_the_brokers_with_its_bytes() {
        let mut loads = ShardLoads::default();
        measure(&mut loads, &[(0, "a", 0, 0), (1, "a", 0, 0), (2, "b", 0, 0)]);
        let shares = |loads: &ShardLoads| [0, 1, 2].map(|broker| loads.put_shares[&BrokerId(broker)].round());
        assert_eq!(shares(&loads), [10.0, 10.0, 10.0]);
        measure(&mut loads, &[(0, "a", MB, 0), (1, "a", 0, 0), (2, "b", 0, 5 * MB)]);
        assert_eq!(shares(&loads), [20.0, 5.0, 10.0]);
        measure(&mut loads, &[(0, "a", 4 * MB, 0), (1, "a", MB, 0), (2, "b", 0, 5 * MB)]);
        assert_eq!(shares(&loads), [13.0, 8.0, 10.0], "half like 3 to 1, half evenly");
    }

    #[test]
    fn reports_are_decoded_as_they_were_encoded() {
        let served = ServedBytes::default();
        served.add_produced(ShardId(3), 1000);
        served.add_consumed(ShardId(3), 400);
        served.add_consumed(ShardId(300), 4);
        let view = sample::cluster(&["a"]);
        let broker = view.broker(BrokerId(0)).unwrap();
        let RpcResponse::Done(body) = served.report(7.0) else { panic!("no body") };
        let report = LoadReport {
            broker: BrokerId(0),
            zone: "a".into(),
            puts_per_second: 7.0,
            bytes: HashMap::from([(ShardId(3), 1100), (ShardId(300), 1)]),
        };
        assert_eq!(LoadReport::decode(broker, &body), Ok(report));
        assert!(LoadReport::decode(broker, &body[1..]).is_err());
    }

    #[test]
    fn a_report_keeps_its_bytes() {
        let served = ServedBytes::default();
        served.add_produced(ShardId(300), 70_000);
        let RpcResponse::Done(body) = served.report(7.5) else { panic!("no body") };
        milepost_test_support::golden::check("controller/load_report", &body);
    }
}
