//! Deprecated names of counters, which dashboards for commit 586fbfd use. docs/metrics.md has the current ones.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use prometheus_client::encoding::DescriptorEncoder;

use crate::console::metrics::{MetricSources, encode_counter};

impl MetricSources {
    pub(super) fn encode_aliases(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let (server, cache, wire) = (self.server.metrics(), self.cache.metrics(), self.cost.client_wire_bytes());
        let (accepted, refused) = (server.connections_accepted.load(Relaxed), server.connections_refused.load(Relaxed));
        let misses = cache.disk_hits.get() + cache.zone_reads.get() + cache.store_reads.get();
        let (puts, gets, peers) = (&self.put_hedges, &cache.store_hedges, &cache.peer_hedges);
        // The old name, the counter that replaces it, and the value.
        let aliases = [
            ("client_bytes_in", "client_bytes", wire.received),
            ("client_bytes_out", "client_bytes", wire.sent),
            ("connections_accepted", "connections", accepted + refused),
            ("connections_refused", "connections", refused),
            ("frames_refused", "invalid_frames", server.invalid_frames.load(Relaxed)),
            ("readers_dropped", "slow_readers_closed", server.slow_readers_closed.load(Relaxed)),
            ("store_gets", "store_requests", cache.gets.get()),
            ("store_get_bytes", "store_bytes", cache.get_bytes.get()),
            ("cache_hits", "cache_reads", cache.hits.get()),
            ("cache_disk_hits", "cache_reads", cache.disk_hits.get()),
            ("cache_misses", "cache_reads", misses),
            ("neighbour_reads", "cache_reads", cache.zone_reads.get()),
            ("neighbour_read_bytes", "zone_cache_read_bytes", cache.zone_read_bytes.get()),
            ("neighbour_reads_failed", "zone_cache_reads_failed", cache.zone_reads_failed.get()),
            ("neighbour_reads_served", "zone_cache_reads_served", cache.zone_reads_served.get()),
            ("put_hedges_sent", "hedged_requests", puts.won.get() + puts.lost.get()),
            ("put_hedges_won", "hedged_requests", puts.won.get()),
            ("put_hedges_refused", "hedged_requests", puts.over_budget.get()),
            ("get_hedges_sent", "hedged_requests", gets.won.get() + gets.lost.get()),
            ("get_hedges_won", "hedged_requests", gets.won.get()),
            ("get_hedges_refused", "hedged_requests", gets.over_budget.get()),
            ("neighbour_read_hedges_sent", "hedged_requests", peers.won.get() + peers.lost.get()),
            ("neighbour_read_hedges_won", "hedged_requests", peers.won.get()),
            ("neighbour_read_hedges_refused", "hedged_requests", peers.over_budget.get()),
        ];
        aliases.into_iter().try_for_each(|(name, current, value)| {
            encode_counter(encoder, name, &format!("Deprecated: use milepost_{current}_total"), value)
        })
    }
}
