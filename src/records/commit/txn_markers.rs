use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use milepost_base::rpc::{self, LeaderError, RpcResponse};
use milepost_base::runtime::now_ms;
use milepost_cluster::metadata::{CONSUMER_OFFSETS, Cluster, StateKind};
use milepost_cluster::replica::{LeaderCandidates, LocalShard, LocalShards};
use milepost_shard::{
    ANY_TRANSACTION, EntryOutcome, PRODUCER_BYTES, Rejection, ShardEntry, TxnMarkerTarget, WriteTxnMarkers,
};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{LeaderEpoch, Partition, Producer, ShardId, TopicId};

use crate::commit::Sequencers;
use crate::commit::wire::{decode_outcome, encode_outcome, with_shard};

/// The end of a transaction as decided by its coordinator. See [`WriteTxnMarkers`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnMarker {
    pub producer: Producer,
    /// Or [`ANY_TRANSACTION`].
    pub txn_no: u64,
    pub commit: bool,
    pub coordinator_epoch: LeaderEpoch,
}

/// Writes transaction markers to partitions through the leaders of their shards.
pub struct TxnMarkerClient {
    pub(super) cluster: Cluster,
    pub(super) shards: Arc<LocalShards>,
}

impl TxnMarkerClient {
    pub fn new(cluster: Cluster, shards: Arc<LocalShards>) -> Self {
        TxnMarkerClient { cluster, shards }
    }

    /// Whether the shard no longer exists, because all its topics were deleted.
    pub fn was_dropped(&self, shard: ShardId) -> bool {
        self.cluster.view().was_dropped(shard)
    }

    /// Sends one request for all partitions to the leader of their shard. Returns one result for each partition when
    /// the markers are applied.
    ///
    /// # Errors
    /// See [`LeaderError`]. After an unknown outcome, a retry is safe only if the marker has a transaction number.
    /// Otherwise it could end the producer's next transaction.
    pub async fn write(
        &self,
        shard: ShardId,
        marker: &TxnMarker,
        partitions: &[Partition],
        timeout: Duration,
    ) -> Result<Vec<Result<(), Rejection>>, LeaderError> {
        let body = with_shard(shard, &encode(marker, partitions));
        let leader = LeaderCandidates::new(self.cluster.clone(), self.shards.clone(), shard);
        let response = if marker.txn_no == ANY_TRANSACTION {
            leader.call_once(rpc::WRITE_TXN_MARKERS, body, timeout).await?
        } else {
            leader.call(rpc::WRITE_TXN_MARKERS, body, timeout).await?
        };
        match decode_outcome(&response) {
            Ok(EntryOutcome::PartitionResults(results)) if results.len() == partitions.len() => Ok(results),
            Ok(_) | Err(MalformedBytes) => Err(LeaderError::OutcomeUnknown),
        }
    }
}

impl Sequencers {
    /// Handles the request on the leader.
    pub async fn write_txn_markers(&self, shard: &LocalShard, cluster: &Cluster, body: Bytes) -> RpcResponse {
        let leadership = *shard.group.leadership().borrow();
        if !leadership.is_ready {
            return RpcResponse::NotLeader { leader: leadership.leader };
        }
        let Ok((marker, partitions)) = decode_txn_marker(&body) else {
            return RpcResponse::Rejected("malformed transaction markers".into());
        };
        let view = cluster.view();
        let offsets_topic = view.topic_by_name(CONSUMER_OFFSETS).map(|topic| topic.id);
        // If this broker's metadata does not contain the topic yet, it is unknown whether the partition has groups.
        // Nothing is proposed, and a retry will succeed.
        let is_unknown_topic = shard
            .replica()
            .read(|state| partitions.iter().any(|id| view.topic(id.topic).is_none() && state.partition(id).is_some()));
        if is_unknown_topic {
            return RpcResponse::NotLeader { leader: None };
        }
        let targets: Vec<Option<TxnMarkerTarget>> = shard.replica().read(|state| {
            let target = |id: &Partition| {
                let slot = state.partition(id)?.slot;
                Some(TxnMarkerTarget { slot, has_groups: Some(id.topic) == offsets_topic })
            };
            partitions.iter().map(target).collect()
        });
        let TxnMarker { producer, txn_no, commit, coordinator_epoch } = marker;
        let new_producers = shard.replica().read(|state| {
            partitions
                .iter()
                .filter_map(|id| state.partition(id))
                .filter(|of| of.producer(producer.id).is_none())
                .count()
        });
        cluster.state_budget().charge(StateKind::Producers, new_producers * PRODUCER_BYTES);
        let existing = targets.iter().flatten().copied().collect();
        let append_time = now_ms();
        let markers = WriteTxnMarkers { append_time, producer, txn_no, commit, coordinator_epoch, targets: existing };
        let body = match self.propose(shard.id, ShardEntry::WriteTxnMarkers(markers).encode()).await {
            Ok(RpcResponse::Done(body)) => body,
            Ok(other) => return other,
            Err(_) => return RpcResponse::OutcomeUnknown,
        };
        let Ok(EntryOutcome::PartitionResults(results)) = decode_outcome(&body) else {
            return RpcResponse::OutcomeUnknown;
        };
        let mut results = results.into_iter();
        // The leader has applied all creations of partitions, so a missing partition was deleted.
        let unknown = Err(Rejection::UnknownPartition);
        let all = targets.iter().map(|target| target.and_then(|_| results.next()).unwrap_or(unknown));
        RpcResponse::Done(encode_outcome(&EntryOutcome::PartitionResults(all.collect())))
    }
}

fn encode(marker: &TxnMarker, partitions: &[Partition]) -> Bytes {
    let mut out = BytesMut::with_capacity(32 + partitions.len() * 4);
    varint::put_signed(&mut out, marker.producer.id);
    varint::put_signed(&mut out, marker.producer.epoch.into());
    varint::put(&mut out, marker.txn_no);
    out.put_u8(marker.commit.into());
    varint::put_signed(&mut out, marker.coordinator_epoch.into());
    let runs: Vec<&[Partition]> = partitions.chunk_by(|a, b| a.topic == b.topic).collect();
    varint::put(&mut out, runs.len() as u64);
    for run in runs {
        out.put_slice(run[0].topic.as_bytes());
        varint::put(&mut out, run.len() as u64);
        run.iter().for_each(|partition| varint::put_signed(&mut out, partition.index.into()));
    }
    out.freeze()
}

pub fn decode_txn_marker(bytes: &[u8]) -> Result<(TxnMarker, Vec<Partition>), MalformedBytes> {
    let mut r = VarintReader::new(bytes);
    let marker = TxnMarker {
        producer: Producer { id: r.signed()?, epoch: r.signed_int()? },
        txn_no: r.u64()?,
        commit: r.byte()? != 0,
        coordinator_epoch: LeaderEpoch(r.signed_int()?),
    };
    let mut partitions = Vec::new();
    for _ in 0..r.count(17)? {
        let topic = TopicId::from_bytes(r.array()?);
        for _ in 0..r.count(1)? {
            partitions.push(Partition { topic, index: r.signed_int()? });
        }
    }
    r.finish()?;
    Ok((marker, partitions))
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Mutex;

    use futures::FutureExt;
    use futures::future::{BoxFuture, ready};
    use milepost_cluster::metadata::sample;
    use milepost_raft::{Caller, Service};
    use milepost_test_support::golden;

    use super::*;

    /// Sends these responses, one for each request.
    struct ScriptedLeader(Mutex<VecDeque<RpcResponse>>);

    impl Service for ScriptedLeader {
        fn call(&self, _: Caller, _kind: u8, _body: Bytes) -> BoxFuture<'static, Bytes> {
            let response = self.0.lock().unwrap().pop_front().expect("no further request");
            ready(response.encode()).boxed()
        }
    }

    /// Writes a marker to one partition. The leader sends these responses.
    async fn write_marker(
        txn_no: u64,
        responses: impl Into<VecDeque<RpcResponse>>,
    ) -> Result<Vec<Result<(), Rejection>>, LeaderError> {
        let dir = tempfile::tempdir().unwrap();
        let leader = ScriptedLeader(Mutex::new(responses.into()));
        let (cluster, shard) = sample::start_node(dir.path(), Arc::new(leader)).await;
        let producer = Producer { id: 1, epoch: 0 };
        let marker = TxnMarker { producer, txn_no, commit: false, coordinator_epoch: LeaderEpoch(0) };
        let client = TxnMarkerClient::new(cluster, Arc::default());
        client.write(shard, &marker, &[partition(1, 0)], Duration::from_secs(30)).await
    }

    #[tokio::test]
    async fn only_markers_with_a_transaction_number_are_repeated_after_an_unknown_outcome() {
        let not_leader = RpcResponse::NotLeader { leader: None };
        let written = RpcResponse::Done(encode_outcome(&EntryOutcome::PartitionResults(vec![Ok(())])));
        let responses = [not_leader.clone(), RpcResponse::OutcomeUnknown, written.clone()];
        let result = write_marker(ANY_TRANSACTION, responses.clone()).await;
        assert!(matches!(result, Err(LeaderError::OutcomeUnknown)), "{result:?}");
        assert_eq!(write_marker(7, responses).await.unwrap(), [Ok(())]);
        assert_eq!(write_marker(ANY_TRANSACTION, [not_leader, written]).await.unwrap(), [Ok(())]);
    }

    fn partition(topic: u8, index: i32) -> Partition {
        Partition { topic: TopicId::from_bytes([topic; 16]), index }
    }

    #[test]
    fn markers_decode_to_the_encoded_value() {
        let partitions = vec![partition(1, 0), partition(1, 300), partition(2, 7), partition(1, -1)];
        let producer = Producer { id: i64::MAX, epoch: -1 };
        let marker = TxnMarker { producer, txn_no: 1 << 40, commit: true, coordinator_epoch: LeaderEpoch(i32::MAX) };
        let bytes = encode(&marker, &partitions);
        assert_eq!(decode_txn_marker(&bytes), Ok((marker, partitions)));
        for cut in 0..bytes.len() {
            assert!(decode_txn_marker(&bytes[..cut]).is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn markers_keep_their_bytes() {
        let partitions = vec![partition(1, 0), partition(1, 300), partition(2, 7)];
        let producer = Producer { id: 1 << 40, epoch: 3 };
        let marker = TxnMarker { producer, txn_no: 300, commit: true, coordinator_epoch: LeaderEpoch(4) };
        golden::check("commit/ending", &encode(&marker, &partitions));
        assert_eq!(decode_txn_marker(&golden::read("commit/ending")), Ok((marker, partitions)));
    }
}
