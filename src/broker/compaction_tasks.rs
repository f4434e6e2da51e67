//! Starts object compaction, log cleaning, erasure and retention.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use milepost_base::config::Cloud;
use milepost_cluster::archive::Owner;
use milepost_cluster::cache::Cache;
use milepost_cluster::dynamic_config::StaticBrokerConfigs;
use milepost_records::lifecycle::{
    Compactor, CostBudget, JobRunner, LogCleaner, ObjectPublisher, Repairer, RetentionLookups, apply_retention,
    concurrent_jobs, expire_damage_reports, run_compaction,
};
use milepost_records::upload::UploadCounters;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::broker::run::BrokerContext;
use crate::broker::service::RpcService;
use crate::broker::shard_services::ShardServices;

/// Timeout of the upload of a compacted object.
const COMPACTED_PUT_TIMEOUT: Duration = Duration::from_secs(120);
/// Kafka: `log.cleaner.backoff.ms`.
const CLEANER_BACKOFF: Duration = Duration::from_secs(15);

pub(super) fn start_compaction(
    context: &BrokerContext,
    owner: &Owner,
    services: &ShardServices,
    rpc: &RpcService,
    cache: &Cache,
    uploads: Arc<UploadCounters>,
    background: &mut Vec<JoinHandle<()>>,
) -> Repairer {
    let BrokerContext { config, cluster, shards, paths, .. } = context;
    let store = &owner.store();
    let publisher = Arc::new(ObjectPublisher {
        cluster: cluster.clone(),
        sequencers: services.sequencers.clone(),
        store: store.clone(),
        paths: paths.clone(),
        object_access: context.cost.object_access().clone(),
        // Short intervals of compaction are used by tests.
        put_timeout: COMPACTED_PUT_TIMEOUT.min(config.compaction_delay_max * 10),
        unpublished: services.unpublished_objects.clone(),
        in_cleaning: Mutex::default(),
        last_sequence: AtomicU64::new(0),
    });
    services.lifecycle_metrics.compaction.cloud.get_or_init(|| Cloud::of(&config.store));
    let budget = Arc::new(CostBudget {
        uploads,
        percent: config.lifecycle_cost_percent,
        metrics: services.lifecycle_metrics.compaction.clone(),
        started: Instant::now(),
    });
    let compactor = Compactor {
        cluster: cluster.clone(),
        shards: shards.clone(),
        publisher: publisher.clone(),
        catch_up_cache: cache.for_catch_up(),
        static_configs: StaticBrokerConfigs::from(config),
        object_bytes: config.compacted_object_bytes as u64,
        jobs_max: concurrent_jobs(config.memory_bytes_max, config.compacted_object_bytes),
        delay_max: config.compaction_delay_max,
        throttle_pointers_min: config.throttle_pointers_min,
        budget: budget.clone(),
        metrics: services.lifecycle_metrics.compaction.clone(),
        unreadable: Mutex::default(),
    };
    let cleaner = LogCleaner {
        cluster: cluster.clone(),
        shards: shards.clone(),
        publisher: publisher.clone(),
        catch_up_cache: cache.for_catch_up(),
        static_configs: StaticBrokerConfigs::from(config),
        object_bytes: config.compacted_object_bytes as u64,
        backoff: CLEANER_BACKOFF.min(config.compaction_delay_max),
        budget,
        metrics: services.lifecycle_metrics.cleaning.clone(),
    };
    let configs = StaticBrokerConfigs::from(config);
    let lookups = RetentionLookups::new(&cleaner.publisher, configs.clone(), cache.for_catch_up());
    let (sequencers, metrics) = (services.sequencers.clone(), services.lifecycle_metrics.retention.clone());
    let retention =
        apply_retention(cluster.clone(), shards.clone(), sequencers, store.clone(), configs, metrics, lookups);
    background.push(cluster.spawn_with_confirmed_clock(retention));
    let erasure_metrics = services.lifecycle_metrics.garbage_collection.erasure.clone();
    let runner = Arc::new(JobRunner::new(compactor));
    rpc.set_job_runner(&runner);
    background.push(tokio::spawn(run_compaction(runner, config.erase_interval, erasure_metrics)));
    background
        .push(cluster.spawn_with_confirmed_clock(cleaner.run(config.cleaner_map_bytes, config.compaction_delay_max)));
    background.push(tokio::spawn(expire_damage_reports(cache.damaged().clone(), shards.clone())));
    Repairer { shards: shards.clone(), publisher, catch_up_cache: cache.for_catch_up(), turn: Default::default() }
}
