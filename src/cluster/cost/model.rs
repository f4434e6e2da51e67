//! Computes the cross-zone traffic and the object store requests of a cluster.
//!
//! ```text
//! An object of o bytes has b = o / batch size batches, in p = P (1 - (1 - 1/P)^b) of P partitions. T topics are in
//! S = T · ⌈P/T / 256⌉ shards, but at most one per broker; the object has batches in s = S (1 - (1 - 1/S)^p) of them.
//! Adjacent batches of a partition are committed as one, except with sequences: then c = b, otherwise c = p.
//! With Z zones and replication factor R, an object costs:
//!   forward       (Z-1)/Z · (s · request and response + p · partition + c · (batch and commit result))
//!   append        (R-1)   · (s · (entry, commit and their responses) + p · partition + c · batch)
//!   read          one GET in each zone except the producer's
//! The log archive adds a PUT for each interval with an object, and each broker polls the fence with HEAD requests.
//! Each group member adds constant traffic for heartbeats and commits.
//! Idle traffic: the R-1 followers of each shard, and all brokers in other zones than the leader of the root shard,
//! receive heartbeats and respond. All heartbeats to the same broker share a packet.
//! ```
//! Only s grows with the cluster, and it is bounded by p and by the number of topics. The sizes of partitions, batches
//! and commit results follow from `shard/object_append.rs` and `commit/wire.rs`. The sizes of a forward, an append, a
//! heartbeat and a group member were fitted to runs of the benchmark (workload a, with both object sizes), so only
//! other workloads can verify them. The model counts one packet per message; on a busy cluster several messages share a
//! packet, so the real traffic is lower.

use milepost_types::StorageClass;
use serde::Serialize;

use crate::cost::{StoreUsage, TopicUsage};

/// Input of the model.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct ClusterSpec {
    pub brokers: f64,
    pub zones: f64,
    pub replication_factor: f64,
    pub topics: f64,
    /// Total of all topics.
    pub partitions: f64,
    pub bytes_per_second: f64,
    /// Batch size of producers.
    pub batch_bytes: f64,
    /// Whether producers are idempotent, so that batches have sequences.
    pub idempotent: bool,
    /// Time between two objects of a broker, unless `object_bytes_max` is reached earlier.
    pub flush_seconds: f64,
    pub object_bytes_max: f64,
    /// Consumers that send heartbeats and commits, total of all groups.
    pub group_members: f64,
    /// How many times each byte is consumed, by consumers in all zones.
    pub fan_out: f64,
}

/// Output of the model, per second unless the name contains another unit.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct ClusterCosts {
    pub object_bytes: f64,
    pub idle_floor_bytes_per_s: f64,
    pub cross_zone_ratio_above_idle: f64,
    pub puts: f64,
    pub gets: f64,
    pub gets_per_object_per_zone: f64,
    pub cross_zone_bytes: f64,
    pub uploaded_bytes: f64,
    pub retrieved_bytes: f64,
}

impl ClusterCosts {
    /// The usage of one second with buckets of this class.
    pub fn usage(&self, class: StorageClass) -> TopicUsage {
        let ClusterCosts { puts, gets, uploaded_bytes, retrieved_bytes, cross_zone_bytes, .. } = *self;
        let mut usage = TopicUsage { cross_zone_bytes, ..TopicUsage::default() };
        *usage.store_mut(class) = StoreUsage { puts, gets, uploaded_bytes, retrieved_bytes, stored_byte_seconds: 0.0 };
        usage
    }

    /// With each object in this many buckets.
    pub fn with_copies(self, copies: f64) -> ClusterCosts {
        ClusterCosts { puts: self.puts * copies, uploaded_bytes: self.uploaded_bytes * copies, ..self }
    }
}

/// TCP, IP and Ethernet headers of a packet, with TCP timestamps.
const HEADER_BYTES: f64 = 66.0;
/// A request that forwards the batches of an object to a shard leader, and its response.
const FORWARD_BYTES: f64 = 2.0 * HEADER_BYTES + 19.0;
/// A Raft entry sent to one follower, the updated commit index, and the responses; some of them share a packet.
const APPEND_BYTES: f64 = 3.0 * HEADER_BYTES + 14.0;
/// Consecutive partitions of a topic in the same shard (`metadata/state/topics.rs`).
const PARTITIONS_PER_SHARD: f64 = 256.0;
/// Size of a partition in an append: slot, start, number of batches.
const PARTITION_BYTES: f64 = 5.0;
/// Size of a batch in an append: length, offset count, timestamp.
const BATCH_BYTES: f64 = 6.0;
const COMMIT_RESULT_BYTES: f64 = 4.0;
/// Heartbeats of a group member and its commits every 5 s, to the coordinator and from there to its followers.
const MEMBER_BYTES_PER_S: f64 = 550.0;
/// A heartbeat, its response, and a separate TCP acknowledgement.
const HEARTBEAT_BYTES: f64 = 3.0 * HEADER_BYTES + 20.0;
/// As the default `heartbeat_interval` in `raft/src/config.rs`.
const HEARTBEAT_SECONDS: f64 = 0.3;
/// With the default `archive_interval`, and without transactions or strict topics.
const SEGMENTS_PER_S_MAX: f64 = 1.0;
/// As `CHECK_INTERVAL` in `storage/fence.rs`. A HEAD has the price of a GET.
const FENCE_CHECK_SECONDS: f64 = 4.0;
/// Estimate: stored bytes per byte of record values, because of batch headers, record headers and the object index.
const STORED_PER_RECORD_BYTE: f64 = 1.02;

/// Object compaction with default settings (`lifecycle/shard_compactor.rs`).
const COMPACTED_OBJECT_BYTES: f64 = (32 << 20) as f64;
const WINDOW_BYTES: f64 = 3.0 * COMPACTED_OBJECT_BYTES;
const MERGE_GET_BYTES: f64 = COMPACTED_OBJECT_BYTES / 16.0;
const COMPACTION_DELAY_SECONDS: f64 = 600.0;
/// The default `linger.ms` of the Java producer and of librdkafka.
const LINGER_SECONDS: f64 = 0.005;
/// Assumed.
const RECORD_BYTES: f64 = 1000.0;

/// The writer stores a segment of the journal after this time.
const SEGMENT_SECONDS: f64 = 1.0;
/// Estimate: the request and the response that copy a chunk to another broker, and the index of the chunk.
const CHUNK_BYTES: f64 = 3.0 * HEADER_BYTES + 200.0;

/// Estimate: bytes sent per byte of record values, because of headers and acknowledgements.
const KAFKA_OVERHEAD: f64 = 1.03;

/// Replicas are spread over all zones. The leader is in any of them.
fn followers_in_other_zones(cluster: &ClusterSpec) -> f64 {
    let replicas = cluster.replication_factor;
    replicas - (replicas / cluster.zones).max(1.0)
}

pub fn milepost(cluster: &ClusterSpec) -> ClusterCosts {
    let ClusterSpec { brokers, zones, topics, partitions, bytes_per_second, .. } = *cluster;
    let bytes_per_broker = bytes_per_second / brokers;
    let object_bytes = (bytes_per_broker * cluster.flush_seconds).clamp(cluster.batch_bytes, cluster.object_bytes_max);
    let objects = bytes_per_second / object_bytes;
    let batches = object_bytes / cluster.batch_bytes;
    let expected_distinct = |choices: f64, draws: f64| choices * (1.0 - (1.0 - 1.0 / choices).powf(draws));
    let partitions_per_object = expected_distinct(partitions, batches);
    let shard_count = topics * (partitions / topics / PARTITIONS_PER_SHARD).ceil();
    let shards_per_object = expected_distinct(shard_count.min(brokers), partitions_per_object);
    let committed_batches = if cluster.idempotent { batches } else { partitions_per_object };
    let other_zone_share = (zones - 1.0) / zones;
    let followers = followers_in_other_zones(cluster);
    let pointers = partitions_per_object * PARTITION_BYTES + committed_batches * BATCH_BYTES;
    let forwarded = shards_per_object * FORWARD_BYTES + pointers + committed_batches * COMMIT_RESULT_BYTES;
    let bytes_per_object = other_zone_share * forwarded + followers * (shards_per_object * APPEND_BYTES + pointers);
    // The leader of the root shard leads another shard too: its followers receive both heartbeats in one packet.
    let heartbeats = brokers * followers + brokers * other_zone_share - followers;
    let idle_bytes = heartbeats * HEARTBEAT_BYTES / HEARTBEAT_SECONDS;
    // All consumers in a zone share one GET.
    let gets_per_object_per_zone = if cluster.fan_out > 0.0 { 1.0 } else { 0.0 };
    let gets = objects * (zones - 1.0) * gets_per_object_per_zone;
    let member_bytes = if zones > 1.0 { cluster.group_members * MEMBER_BYTES_PER_S } else { 0.0 };
    let load_bytes = objects * bytes_per_object + member_bytes;
    ClusterCosts {
        object_bytes,
        idle_floor_bytes_per_s: idle_bytes,
        cross_zone_ratio_above_idle: load_bytes / bytes_per_second,
        puts: objects + objects.min(SEGMENTS_PER_S_MAX),
        gets: gets + brokers / FENCE_CHECK_SECONDS,
        gets_per_object_per_zone,
        cross_zone_bytes: idle_bytes + load_bytes,
        uploaded_bytes: bytes_per_second * STORED_PER_RECORD_BYTE,
        retrieved_bytes: gets * object_bytes * STORED_PER_RECORD_BYTE,
    }
}

/// [`milepost`], and the requests of object compaction with default settings. Short extents are merged once.
pub fn milepost_with_compaction(cluster: &ClusterSpec) -> ClusterCosts {
    let costs = milepost(cluster);
    let (bytes, objects) = (costs.uploaded_bytes, cluster.bytes_per_second / costs.object_bytes);
    let windows = (bytes / WINDOW_BYTES).max(1.0 / COMPACTION_DELAY_SECONDS);
    let is_merged = bytes / windows / cluster.partitions < COMPACTED_OBJECT_BYTES / 2.0;
    let merged_bytes = if is_merged { bytes } else { 0.0 };
    // Consumers leave the objects in the caches.
    let uncached = if cluster.fan_out > 0.0 { 0.0 } else { (cluster.zones - 1.0) / cluster.zones };
    ClusterCosts {
        puts: costs.puts + windows.max((bytes + merged_bytes) / COMPACTED_OBJECT_BYTES),
        gets: costs.gets + uncached * objects + merged_bytes / MERGE_GET_BYTES,
        uploaded_bytes: 2.0 * bytes + merged_bytes,
        retrieved_bytes: costs.retrieved_bytes + uncached * bytes + merged_bytes,
        ..costs
    }
}

/// The storage class `journal`: the requests of segments, the commits of chunks, and the copies of chunks for the backup
/// and for the consumers of the remaining zones. A broker writes one chunk for each `linger.ms`.
pub fn journal(cluster: &ClusterSpec) -> ClusterCosts {
    let segments = milepost_with_compaction(&ClusterSpec { flush_seconds: SEGMENT_SECONDS, ..*cluster });
    let chunks = milepost(&ClusterSpec { flush_seconds: LINGER_SECONDS, ..*cluster });
    let backups = (cluster.zones - 1.0).min(1.0);
    // A zone gets only the records that it consumes.
    let copies = backups + (cluster.zones - 1.0 - backups) * (cluster.fan_out / cluster.zones).min(1.0);
    let copied_ratio = copies * (STORED_PER_RECORD_BYTE + CHUNK_BYTES / chunks.object_bytes);
    ClusterCosts {
        cross_zone_ratio_above_idle: chunks.cross_zone_ratio_above_idle + copied_ratio,
        cross_zone_bytes: chunks.cross_zone_bytes + copied_ratio * cluster.bytes_per_second,
        ..segments
    }
}

/// The size of batches if each zone has a producer that does not wait until they are full.
pub fn lingering_batch_bytes(cluster: &ClusterSpec) -> f64 {
    (cluster.bytes_per_second / cluster.zones * LINGER_SECONDS).max(RECORD_BYTES).min(cluster.batch_bytes)
}

/// Classic Kafka: producers and consumers connect to partition leaders in any zone, and followers fetch from them.
pub fn kafka(cluster: &ClusterSpec, follower_fetching: bool) -> ClusterCosts {
    kafka_traffic(cluster, client_crossings(cluster, follower_fetching) + followers_in_other_zones(cluster))
}

/// Kafka with follower fetching, and with producers that choose a partition with a leader in their zone (KIP-1123).
/// Producers can do that only for records without a key.
pub fn kafka_with_rack_aware_clients(cluster: &ClusterSpec) -> ClusterCosts {
    kafka_traffic(cluster, followers_in_other_zones(cluster))
}

/// The charged traffic of Amazon MSK: replication between its brokers is free.
pub fn msk(cluster: &ClusterSpec, follower_fetching: bool) -> ClusterCosts {
    kafka_traffic(cluster, client_crossings(cluster, follower_fetching))
}

/// How often a record crosses zones between Kafka's brokers and their clients, on average.
fn client_crossings(cluster: &ClusterSpec, follower_fetching: bool) -> f64 {
    let other_zone_share = (cluster.zones - 1.0) / cluster.zones;
    let consumer_crossings = if follower_fetching { 0.0 } else { cluster.fan_out * other_zone_share };
    other_zone_share + consumer_crossings
}

/// The costs of a Kafka cluster in which each record crosses zones `crossings` times.
fn kafka_traffic(cluster: &ClusterSpec, crossings: f64) -> ClusterCosts {
    let ratio = crossings * KAFKA_OVERHEAD;
    ClusterCosts {
        object_bytes: 0.0,
        idle_floor_bytes_per_s: 0.0,
        cross_zone_ratio_above_idle: ratio,
        puts: 0.0,
        gets: 0.0,
        gets_per_object_per_zone: 0.0,
        cross_zone_bytes: ratio * cluster.bytes_per_second,
        uploaded_bytes: 0.0,
        retrieved_bytes: 0.0,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_model_has_the_heartbeat_interval_of_raft() {
        let raft = milepost_raft::RaftConfig::new(([127, 0, 0, 1], 0).into(), "unused");
        assert_eq!(raft.heartbeat_interval.as_secs_f64(), super::HEARTBEAT_SECONDS);
    }
}
