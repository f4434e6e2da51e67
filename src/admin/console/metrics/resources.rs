//! Metrics of memory, disks and buckets.

use std::fmt;

use milepost_base::runtime;
use milepost_cluster::metadata::{Admission, StateKind, raft_dir};
use milepost_raft::DataDirUsage;
use milepost_shard::PRODUCER_BYTES;
use nix::sys::statvfs::statvfs;
use prometheus_client::encoding::DescriptorEncoder;

use crate::console::metrics::{MetricSources, encode_counter_family, encode_gauge, encode_gauge_family};

impl MetricSources {
    pub(super) fn encode_memory(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let mut budgets = self.server.memory_usage().to_vec();
        budgets.extend([
            self.produce.recompressor.memory_usage(),
            self.produce.paths.strict_memory.usage(),
            self.cache.memory_usage(),
        ]);
        let used = budgets.iter().map(|usage| ([("budget", usage.budget)], usage.bytes as f64));
        encode_gauge_family(encoder, "memory_bytes", "Memory that is charged to a budget", used)?;
        let limits = budgets.iter().map(|usage| ([("budget", usage.budget)], usage.limit_bytes as f64));
        encode_gauge_family(encoder, "memory_limit_bytes", "Size of a memory budget", limits)
    }

    pub(super) fn encode_state(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let budget = self.cluster.state_budget();
        let usage = budget.usage();
        let sizes = StateKind::ALL.map(|kind| ([("kind", kind.label())], usage.size[kind] as f64));
        encode_gauge_family(encoder, "state_bytes", "Estimated memory of replicated state", sizes)?;
        encode_gauge(encoder, "state_limit_bytes", "Memory for replicated state", usage.limit as f64)?;
        let refusals = StateKind::ALL.map(|kind| ([("kind", kind.label())], budget.refusals(kind)));
        encode_counter_family(
            encoder,
            "state_refusals",
            "Changes that were refused for lack of that memory",
            &refusals,
        )?;
        let help = "Memory for the state of idempotent producers, in all replicas";
        encode_gauge(encoder, "producer_state_bytes", help, usage.size[StateKind::Producers] as f64)?;
        let help = "1 while there is no memory for the state of more producers, so that new ones are rejected";
        let rejects = !usage.has_room(StateKind::Producers, PRODUCER_BYTES, Admission::New);
        encode_gauge(encoder, "rejects_new_producers", help, rejects.into())
    }

    /// Blocks. Omits the metrics of a directory that cannot be read.
    pub(super) fn encode_disks(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let cache = self.config.cache_disk.as_ref().map(|disk| ("cache", &disk.dir));
        let directories = [("data", &self.config.data_dir)].into_iter().chain(cache);
        let disks = directories.filter_map(|(name, path)| Some(([("directory", name)], statvfs(path).ok()?)));
        let disks: Vec<_> = disks.collect();
        let free = disks.iter().map(|(labels, d)| (*labels, d.blocks_available() as f64 * d.fragment_size() as f64));
        encode_gauge_family(encoder, "disk_free_bytes", "Available space in the file system of a directory", free)?;
        let sizes = disks.iter().map(|(labels, disk)| (*labels, disk.blocks() as f64 * disk.fragment_size() as f64));
        encode_gauge_family(encoder, "disk_size_bytes", "Size of the file system of a directory", sizes)?;
        let Ok(usage) = DataDirUsage::read(&raft_dir(&self.config.data_dir)) else { return Ok(()) };
        encode_gauge(encoder, "raft_log_bytes", "Size of the Raft log of all shards", usage.log_bytes as f64)?;
        encode_gauge(encoder, "snapshot_bytes", "Size of the snapshots of all shards", usage.snapshot_bytes as f64)?;
        let ages = usage.snapshot_times.iter().map(|(shard, written)| {
            ([("shard", shard.to_string())], runtime::now().duration_since(*written).unwrap_or_default().as_secs_f64())
        });
        encode_gauge_family(encoder, "snapshot_age_seconds", "Age of the latest snapshot of a shard", ages)
    }

    pub(super) fn encode_buckets(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let Some(zonal) = &self.zonal else { return Ok(()) };
        let buckets = zonal.availability().into_iter();
        let buckets = buckets.map(|(zone, is_available)| ([("bucket", zone)], is_available.into()));
        let help = "0 if the last three requests of this broker to the bucket of a zone have failed";
        encode_gauge_family(encoder, "zonal_bucket_available", help, buckets)
    }
}
