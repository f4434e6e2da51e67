use milepost_storage::HedgeMetrics;
use prometheus_client::metrics::counter::Counter;

/// Clones share the counters. GETs per object and zone are the `gets` of its brokers ÷ the uploaded objects of all
/// brokers.
#[derive(Debug, Clone)]
pub struct CacheMetrics {
    /// Parts and blocks found in memory.
    pub hits: Counter,
    /// Parts found on the disk tier.
    pub disk_hits: Counter,
    /// Parts read from the store.
    pub store_reads: Counter,
    /// GET requests to the store, including retries and hedged requests: all that are billed.
    pub gets: Counter,
    pub get_bytes: Counter,
    /// First parts read from the store: about the number of objects, because most have only one part.
    pub objects_fetched: Counter,
    /// Successful requests for parts and blocks to other brokers of the zone.
    pub zone_reads: Counter,
    pub zone_read_bytes: Counter,
    pub zone_reads_failed: Counter,
    /// Successful requests for parts and blocks from other brokers of the zone.
    pub zone_reads_served: Counter,
    /// Fetches started for waiting readers before the batch was committed.
    pub prefetches: Counter,
    /// Hedged GETs.
    pub store_hedges: HedgeMetrics,
    /// Reads from another broker of the zone that were hedged by a GET.
    pub peer_hedges: HedgeMetrics,
}

impl CacheMetrics {
    pub(super) fn new(store_hedges: HedgeMetrics, peer_hedges: HedgeMetrics) -> CacheMetrics {
        CacheMetrics {
            hits: Counter::default(),
            disk_hits: Counter::default(),
            store_reads: Counter::default(),
            gets: Counter::default(),
            get_bytes: Counter::default(),
            objects_fetched: Counter::default(),
            zone_reads: Counter::default(),
            zone_read_bytes: Counter::default(),
            zone_reads_failed: Counter::default(),
            zone_reads_served: Counter::default(),
            prefetches: Counter::default(),
            store_hedges,
            peer_hedges,
        }
    }
}
