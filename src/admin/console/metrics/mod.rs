//! `/metrics`: the metrics of this broker. docs/metrics.md lists them.

mod archive;
mod direct_reads;
mod impairment;
mod journal;
mod mirrors;
mod process;
mod requests;
mod resources;
mod response;
mod restore_risks;
mod shards;
mod stored_records;
mod tolerance;
mod transactions;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::routing::get;
use milepost_raft::PeerTraffic;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;

pub(super) use process::process_registry;
pub use response::encode_response;

use milepost_api::AdminService;
use milepost_base::config::Config;
use milepost_base::rpc;
use milepost_base::runtime;
use milepost_base::tls::CertificateExpiry;
use milepost_cluster::archive::Archive;
use milepost_cluster::cache::Cache;
use milepost_cluster::cost::CostLedger;
use milepost_cluster::metadata::Cluster;
use milepost_cluster::replica::LocalShards;
use milepost_coordinator::group::GroupCoordinators;
use milepost_records::lifecycle::LifecycleMetrics;
use milepost_records::produce::ProduceService;
use milepost_records::upload;
use milepost_storage::{HedgeMetrics, zonal};
use milepost_wire::server::KafkaServer;

use crate::console::shared_result::SharedResult;
use crate::console::{Readiness, SelfChecker};
use crate::mirror::Mirrors;

/// The components that metrics are read from.
pub struct MetricSources {
    pub readiness: Readiness,
    pub config: Config,
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub cache: Arc<Cache>,
    /// If each zone has its own bucket.
    pub zonal: Option<zonal::ZonalStore>,
    pub produce: Arc<ProduceService>,
    pub uploads: Arc<upload::UploadCounters>,
    pub put_hedges: HedgeMetrics,
    pub server: Arc<KafkaServer>,
    pub certificates: CertificateExpiry,
    pub groups: Arc<GroupCoordinators>,
    pub cost: Arc<CostLedger>,
    pub admin: Arc<AdminService>,
    pub lifecycle: LifecycleMetrics,
}

/// The route `/metrics`.
pub(super) fn router(
    sources: MetricSources,
    archive: Arc<Archive>,
    mirrors: Arc<Mirrors>,
    checker: Arc<SelfChecker>,
) -> Router {
    let groups = sources.groups.clone();
    let registry = Arc::new(registry(sources, archive, mirrors, checker));
    // Callers are not authenticated, so they share the counting of groups, and take turns for one blocking thread.
    let counted = SharedResult::default();
    let turn = Arc::new(Semaphore::new(1));
    let metrics = |headers: HeaderMap| async move {
        let _ = counted.get(async move { groups.update_group_metrics().await }).await;
        let permit = turn.acquire_owned().await;
        // Some metrics are read from the disk.
        let encode = move || {
            let _permit = permit;
            encode_response(&headers, &registry)
        };
        let response = runtime::spawn_blocking(encode).await;
        response.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
    };
    Router::new().route("/metrics", get(metrics))
}

fn registry(
    sources: MetricSources,
    archive: Arc<Archive>,
    mirrors: Arc<Mirrors>,
    checker: Arc<SelfChecker>,
) -> Registry {
    let mut all = process_registry(sources.readiness.clone());
    let registry = all.sub_registry_with_prefix("milepost");
    sources.groups.metrics().register(registry);
    sources.cost.register(registry);
    sources.zonal.iter().for_each(|zonal| zonal.metrics().register(registry));
    registry.register_collector(Box::new(stored_records::StoredRecordMetrics::new(&sources)));
    registry.register_collector(Box::new(archive::ArchiveMetrics { archive, cluster: sources.cluster.clone() }));
    registry.register_collector(Box::new(mirrors::MirrorMetrics(mirrors)));
    registry.register_collector(Box::new(tolerance::Tolerances(checker.clone())));
    registry.register_collector(Box::new(restore_risks::RestoreRisks(checker)));
    registry.register_collector(Box::new(sources));
    all
}

impl fmt::Debug for MetricSources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MetricSources")
    }
}

impl Collector for MetricSources {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        self.encode_requests(&mut encoder)?;
        self.encode_stages(&mut encoder)?;
        self.encode_memory(&mut encoder)?;
        self.encode_state(&mut encoder)?;
        self.encode_disks(&mut encoder)?;
        self.encode_buckets(&mut encoder)?;
        self.encode_cluster(&mut encoder)?;
        self.encode_impairment(&mut encoder)?;
        self.encode_clients(&mut encoder)?;
        self.encode_certificates(&mut encoder)?;
        self.encode_uploads(&mut encoder)?;
        self.encode_direct_reads(&mut encoder)?;
        self.encode_journal(&mut encoder)?;
        self.encode_cache(&mut encoder)?;
        self.encode_hedges(&mut encoder)?;
        self.encode_lifecycle(&mut encoder)?;
        self.encode_shards(&mut encoder)?;
        self.encode_transactions(&mut encoder)?;
        self.encode_peers(&mut encoder)
    }
}

/// The labels of one sample of a counter, and its value.
type CounterSample<const N: usize> = ([(&'static str, &'static str); N], u64);

fn encode_counter(encoder: &mut DescriptorEncoder, name: &str, help: &str, value: u64) -> fmt::Result {
    ConstCounter::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)
}

fn encode_counter_family<const N: usize>(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    samples: &[CounterSample<N>],
) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (labels, value) in samples {
        ConstCounter::new(*value).encode(metric.encode_family(labels)?)?;
    }
    Ok(())
}

/// Whole numbers have no decimal point.
fn encode_gauge_value(metric: MetricEncoder, value: f64) -> fmt::Result {
    let whole = value as i64;
    if whole as f64 == value { ConstGauge::new(whole).encode(metric) } else { ConstGauge::new(value).encode(metric) }
}

fn encode_gauge(encoder: &mut DescriptorEncoder, name: &str, help: &str, value: f64) -> fmt::Result {
    encode_gauge_value(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?, value)
}

fn encode_gauge_family<L: EncodeLabelSet>(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = (L, f64)>,
) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    samples.into_iter().try_for_each(|(labels, value)| encode_gauge_value(metric.encode_family(&labels)?, value))
}

impl MetricSources {
    fn encode_clients(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let server = self.server.metrics();
        // Not `connections`: in OpenMetrics, a gauge and a counter cannot share a name.
        let metric =
            encoder.encode_descriptor("connections_open", "Open client connections", None, MetricType::Gauge)?;
        ConstGauge::new(server.connections_open.load(Relaxed) as i64).encode(metric)?;
        let connections = [
            ([("result", "accepted")], server.connections_accepted.load(Relaxed)),
            ([("result", "refused")], server.connections_refused.load(Relaxed)),
            ([("result", "closed")], server.connections_closed.load(Relaxed)),
        ];
        let help = "Client connections that were accepted, refused because of a limit, and closed";
        encode_counter_family(encoder, "connections", help, &connections)?;
        let telemetry = self.admin.telemetry();
        let counters = [
            ("invalid_frames", "Invalid frames, which close their connection", &server.invalid_frames),
            ("memory_waits", "Frames that waited for the memory limit", &*server.memory_waits),
            (
                "slow_readers_closed",
                "Connections closed because the client did not read its responses",
                &server.slow_readers_closed,
            ),
            ("telemetry_pushes", "PushTelemetry requests with client metrics", &telemetry.pushes),
            ("telemetry_bytes", "Bytes of client metrics, which are discarded", &telemetry.bytes),
        ];
        counters.iter().try_for_each(|(name, help, value)| encode_counter(encoder, name, help, value.load(Relaxed)))
    }

    fn encode_certificates(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let periods = self.certificates.periods();
        let starts = periods.iter().map(|(listener, period)| ([("listener", listener.as_str())], period.start as f64));
        let help = "Time from which the certificate of a listener is valid, in seconds since the Unix epoch";
        encode_gauge_family(encoder, "certificate_not_before_seconds", help, starts)?;
        let ends = periods.iter().map(|(listener, period)| ([("listener", listener.as_str())], period.end as f64));
        let help = "Time at which the certificate of a listener expires, in seconds since the Unix epoch";
        encode_gauge_family(encoder, "certificate_not_after_seconds", help, ends)
    }

    fn encode_uploads(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let uploads = &self.uploads;
        let counters = [
            ("upload_objects", "Objects uploaded to the store", &uploads.objects),
            ("upload_object_bytes", "Bytes of objects uploaded to the store", &uploads.object_bytes),
            ("upload_batches", "Record batches in those objects", &uploads.batches),
            ("upload_failed", "Failed uploads", &uploads.failed),
        ];
        counters.iter().try_for_each(|(name, help, value)| encode_counter(encoder, name, help, value.load(Relaxed)))
    }

    fn encode_cache(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let cache = self.cache.metrics();
        let reads = [
            ([("result", "memory")], cache.hits.get()),
            ([("result", "disk")], cache.disk_hits.get()),
            ([("result", "zone_cache")], cache.zone_reads.get()),
            ([("result", "store")], cache.store_reads.get()),
        ];
        let help = "Parts of objects read from memory, disk, another broker of the zone, or the object store";
        encode_counter_family(encoder, "cache_reads", help, &reads)?;
        let help = "Successful reads from the object store without their retries and hedged requests, by their reader";
        let reads = self.cache.store_reads().map(|(reader, count)| ([("reader", reader)], count));
        encode_counter_family(encoder, "store_reads", help, &reads)?;
        let help = "Partitions whose state was looked up for readers, with or without new records";
        encode_counter(encoder, "partition_lookups", help, self.admin.replicas.lookups.load(Relaxed))?;
        let counters = [
            ("cache_prefetches", "Fetches started for waiting readers before the commit", &cache.prefetches),
            ("store_objects_fetched", "Objects fetched from the object store", &cache.objects_fetched),
            ("zone_cache_read_bytes", "Bytes read from other brokers of the zone", &cache.zone_read_bytes),
            ("zone_cache_reads_failed", "Failed reads from other brokers of the zone", &cache.zone_reads_failed),
            ("zone_cache_reads_served", "Parts sent to other brokers of the zone", &cache.zone_reads_served),
        ];
        counters.iter().try_for_each(|(name, help, counter)| encode_counter(encoder, name, help, counter.get()))
    }

    fn encode_hedges(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let cache = self.cache.metrics();
        let operations = [("put", &self.put_hedges), ("get", &cache.store_hedges), ("zone_cache", &cache.peer_hedges)];
        let samples = operations.iter().flat_map(|(operation, hedges)| {
            let results = [("won", &hedges.won), ("lost", &hedges.lost), ("over_budget", &hedges.over_budget)];
            results.map(|(result, counter)| ([("operation", *operation), ("result", result)], counter.get()))
        });
        let samples: Vec<CounterSample<2>> = samples.collect();
        let help = "Second requests for slow ones: their response was used or not, or the budget was used up";
        encode_counter_family(encoder, "hedged_requests", help, &samples)
    }

    fn encode_lifecycle(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let LifecycleMetrics { retention, compaction, cleaning, garbage_collection } = &self.lifecycle;
        let jobs = [
            ([("kind", "retention"), ("result", "complete")], retention.entries.load(Relaxed)),
            ([("kind", "retention"), ("result", "failed")], retention.failed_entries.load(Relaxed)),
            ([("kind", "compaction"), ("result", "complete")], compaction.jobs.load(Relaxed)),
            ([("kind", "compaction"), ("result", "failed")], compaction.failed_jobs.load(Relaxed)),
            ([("kind", "cleaning"), ("result", "complete")], cleaning.passes.load(Relaxed)),
            ([("kind", "cleaning"), ("result", "failed")], cleaning.failed_passes.load(Relaxed)),
            ([("kind", "garbage_collection"), ("result", "complete")], garbage_collection.cycles.load(Relaxed)),
            ([("kind", "garbage_collection"), ("result", "failed")], garbage_collection.failed_cycles.load(Relaxed)),
            ([("kind", "erasure"), ("result", "complete")], garbage_collection.erasure.passes.load(Relaxed)),
            ([("kind", "erasure"), ("result", "failed")], garbage_collection.erasure.failed_passes.load(Relaxed)),
        ];
        encode_counter_family(encoder, "lifecycle_jobs", "Jobs on stored records", &jobs)?;
        let counters = [
            ("compaction_bytes_written", "Bytes of compacted objects", &compaction.bytes_written),
            ("compaction_pointers_replaced", "Batch pointers replaced by extents", &compaction.pointers_replaced),
            ("compaction_extents_written", "Extents that have replaced pointers", &compaction.extents_written),
            ("compaction_extents_unused", "Extents whose pointers had changed", &compaction.extents_unused),
            ("cleaning_bytes_read", "Bytes of compacted topics read for cleaning", &cleaning.bytes_read),
            ("cleaning_bytes_retained", "Bytes that remained after cleaning", &cleaning.bytes_retained),
            ("cleaning_undecodable_batches", "Batches that cleaning could not decode", &cleaning.undecodable_batches),
            ("gc_objects_deleted", "Objects deleted by garbage collection", &garbage_collection.objects_deleted),
            ("gc_bytes_deleted", "Bytes of deleted objects", &garbage_collection.bytes_deleted),
            ("gc_requests", "List and delete requests of garbage collection", &garbage_collection.requests),
        ];
        for (name, help, value) in counters {
            encode_counter(encoder, name, help, value.load(Relaxed))?;
        }
        let dollars = |billionths: &AtomicU64| billionths.load(Relaxed) as f64 / 1e9;
        let age = garbage_collection.cycle_age().map_or(f64::NAN, |age| age.as_secs_f64());
        let gauges = [
            (
                "compaction_cost_dollars",
                "List price of the requests of compaction and cleaning",
                dollars(&compaction.spent),
            ),
            ("compaction_budget_dollars", "What they may have cost until now", dollars(&compaction.budget)),
            (
                "shards_ignoring_budget",
                "Led shards with so many batch pointers that they are compacted regardless of cost",
                compaction.shards_ignoring_budget.load(Relaxed) as f64,
            ),
            (
                "throttled_shards",
                "Led shards whose producers are throttled, because object compaction has fallen behind",
                compaction.throttled_shards.load(Relaxed) as f64,
            ),
            (
                "bucket_conflict",
                "1 if two copies of the cluster have used the bucket",
                garbage_collection.has_conflict.load(Relaxed).into(),
            ),
            ("erase_interval_seconds", "The setting erase_interval", self.config.erase_interval.as_secs_f64()),
            (
                "erasure_age_seconds",
                "Longest time since the start of the last complete erasure of a led shard",
                garbage_collection.erasure.age().as_secs_f64(),
            ),
            ("gc_interval_seconds", "The setting gc_interval", self.config.gc_interval.as_secs_f64()),
            ("gc_cycle_age_seconds", "Time since the last complete garbage collection known to this broker", age),
            (
                "gc_objects",
                "Objects in the store after the last garbage collection",
                garbage_collection.objects_kept.load(Relaxed) as f64,
            ),
            ("gc_bytes", "Bytes of these objects", garbage_collection.bytes_kept.load(Relaxed) as f64),
            (
                "gc_unreferenced_bytes",
                "Of these, bytes that no batch pointer references",
                garbage_collection.bytes_unreferenced.load(Relaxed) as f64,
            ),
        ];
        gauges.into_iter().try_for_each(|(name, help, value)| encode_gauge(encoder, name, help, value))
    }

    /// Counts all bytes between brokers including headers, because traffic between zones is billed.
    fn encode_peers(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let view = self.cluster.view();
        let traffic = self.cluster.node().traffic();
        let labels = |counters: &PeerTraffic| {
            let broker = view.broker_by_node(counters.peer);
            let peer = broker.map_or_else(|| format!("node-{}", counters.peer), |broker| broker.id.to_string());
            let zone = broker.map(|broker| broker.zone.clone()).unwrap_or_default();
            [("peer", peer), ("zone", zone), ("kind", rpc::kind_name(counters.kind).to_owned())]
        };
        type Read = fn(&PeerTraffic) -> u64;
        let families: [(&str, &str, Read); 4] = [
            ("peer_bytes_sent", "Bytes sent to other brokers", |t| t.bytes_sent),
            ("peer_bytes_received", "Bytes received from other brokers", |t| t.bytes_received),
            ("peer_frames_sent", "Frames sent to other brokers", |t| t.frames_sent),
            ("peer_frames_received", "Frames received from other brokers", |t| t.frames_received),
        ];
        for (name, help, read) in families {
            let mut metric: MetricEncoder = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            // A request has the same label with and without a stamp.
            let mut totals = BTreeMap::<_, u64>::new();
            traffic.iter().for_each(|counters| *totals.entry(labels(counters)).or_default() += read(counters));
            for (labels, total) in totals {
                ConstCounter::new(total).encode(metric.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
