//! The preferred read replica for a reader whose `client.rack` is another zone (KIP-392).
//!
//! It is the serving broker of that zone, which has the partition in its cache. The Java consumer accepts only a broker that
//! its metadata lists as a replica (`Cluster.nodeIfOnline`). So Metadata responses on a connection with a rack list the
//! zone's serving brokers too. A client may get its metadata on another connection. If it keeps returning, it gets a voter.
//! Java 2.8 does not refresh metadata in which that broker is offline, so an error makes it do that.

use milepost_cluster::metadata::{RootState, slice_of};
use milepost_cluster::zone;
use milepost_types::{BrokerId, Offset};
use milepost_wire::server::{ConnectionState, RedirectUse};

use crate::fetch::FetchService;
use crate::fetch::locate::PartitionLocation;
use crate::fetch::request::FetchParams;

/// The client does not follow its redirect, and must refresh its metadata.
pub(super) struct OutdatedMetadata;

impl FetchService {
    /// The preferred read replica, if the reader belongs to another zone.
    pub(super) fn redirect(
        &self,
        params: &FetchParams,
        location: &PartitionLocation,
        offset: Offset,
        client: &ConnectionState,
    ) -> Result<Option<BrokerId>, OutdatedMetadata> {
        let Some(zone) = &params.other_zone else { return Ok(None) };
        let used = client.record_redirect(location.partition, offset);
        let preferred = preferred_replica(&self.cluster.view(), zone, location, used == RedirectUse::Follows);
        if preferred.is_some() && used == RedirectUse::IsStuck { Err(OutdatedMetadata) } else { Ok(preferred) }
    }
}

fn preferred_replica(
    view: &RootState,
    zone: &str,
    location: &PartitionLocation,
    follows_redirects: bool,
) -> Option<BrokerId> {
    let shard = view.shard(location.shard)?;
    let serving = shard.serving_broker(zone, slice_of(&location.partition)).and_then(|id| view.broker(id));
    if let Some(serving) =
        serving.filter(|broker| view.is_in_service(broker) && broker.zone == zone && follows_redirects)
    {
        return Some(serving.id);
    }
    let voters = shard.voters.iter().filter_map(|node| view.broker_by_node(*node));
    let candidates: Vec<(BrokerId, bool)> =
        voters.filter(|b| b.zone == zone).map(|b| (b.id, view.is_in_service(b))).collect();
    zone::pick_broker(&candidates, &location.partition)
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::{RootEntry, SLICES, sample, to_ranges};
    use milepost_types::{Partition, ShardId, TopicId};

    use super::*;

    #[test]
    fn readers_get_the_serving_broker_unless_it_is_down_or_they_ignore_it() {
        let mut view = sample::brokers(&["a", "b", "c", "c"]);
        sample::create_shard(&mut view, [1, 2, 3]);
        let location = PartitionLocation { shard: ShardId(1), partition: Partition { topic: TopicId::ZERO, index: 0 } };
        let shards = vec![(location.shard, to_ranges(&[BrokerId(3); SLICES]))];
        view.apply(RootEntry::SetServing { zone: "c".into(), shards });
        let preferred = |view: &RootState, follows| preferred_replica(view, "c", &location, follows).unwrap().0;
        assert_eq!([preferred(&view, true), preferred(&view, false)], [3, 2]);
        sample::stop(&mut view, BrokerId(3));
        assert_eq!(preferred(&view, true), 2);
    }
}
