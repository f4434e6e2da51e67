//! The request [`COMPACT`](milepost_base::rpc::COMPACT) and its response. They have pointers and ranges, but no records.

use bytes::{BufMut, Bytes, BytesMut};
use milepost_shard::{AbortedTxn, Extent, put_pointers, read_pointers};
use milepost_storage::OBJECT_BYTES_MAX;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{
    BrokerEpoch, BrokerId, ByteRange, ObjectId, ObjectKind, Offset, Partition, ShardId, Slot, TopicId,
};

use crate::lifecycle::compacted_object::{BuiltExtent, JobInput};
use crate::lifecycle::compaction_planner::CompactionInput;

const INPUT_BYTES_MIN: usize = 5;
const TRANSACTION_BYTES_MIN: usize = 3;

#[derive(Debug, PartialEq, Eq)]
pub struct JobRequest {
    pub shard: ShardId,
    pub object: ObjectId,
    pub inputs: Vec<JobInput>,
}

impl JobRequest {
    pub fn encode(shard: ShardId, object: ObjectId, inputs: &[JobInput]) -> Bytes {
        let mut out = BytesMut::new();
        let (broker, epoch, sequence, attempt) = object.to_packed();
        varint::put(&mut out, shard.into());
        varint::put_signed(&mut out, broker.into());
        [epoch.0, sequence, attempt.into(), inputs.len() as u64].into_iter().for_each(|n| varint::put(&mut out, n));
        let mut topic = TopicId::ZERO;
        for JobInput { partition, input, aborted } in inputs {
            out.put_u8((partition.topic != topic).into());
            if partition.topic != topic {
                topic = partition.topic;
                out.put_slice(topic.as_bytes());
            }
            varint::put_signed(&mut out, partition.index.into());
            varint::put(&mut out, input.slot.into());
            put_pointers(&mut out, input.pointers.iter());
            varint::put(&mut out, aborted.len() as u64);
            for number in aborted.iter().flat_map(|txn| [txn.producer_id, txn.first_offset.0, txn.last_offset.0]) {
                varint::put_signed(&mut out, number);
            }
        }
        out.freeze()
    }

    pub fn decode(bytes: &[u8]) -> Result<JobRequest, MalformedBytes> {
        let mut r = VarintReader::new(bytes);
        let shard = ShardId(r.int()?);
        let object = ObjectId::from_packed((BrokerId(r.signed_int()?), BrokerEpoch(r.u64()?), r.u64()?, r.int()?));
        let mut topic = TopicId::ZERO;
        let inputs = (0..r.count(INPUT_BYTES_MIN)?).map(|_| read_input(&mut r, &mut topic));
        let inputs = inputs.collect::<Result<Vec<_>, _>>()?;
        r.finish()?;
        let mut pointers = inputs.iter().flat_map(|of| &of.input.pointers);
        let fits = pointers.try_fold(OBJECT_BYTES_MAX, |left, pointer| left.checked_sub(pointer.len)).is_some();
        (fits && object.kind == ObjectKind::Compacted)
            .then_some(JobRequest { shard, object, inputs })
            .ok_or(MalformedBytes)
    }
}

fn read_input(r: &mut VarintReader, topic: &mut TopicId) -> Result<JobInput, MalformedBytes> {
    if r.byte()? != 0 {
        *topic = TopicId::from_bytes(r.array()?);
    }
    let partition = Partition { topic: *topic, index: r.signed_int()? };
    let input = CompactionInput { slot: Slot(r.int()?), pointers: read_pointers(r)? };
    let aborted = (0..r.count(TRANSACTION_BYTES_MIN)?).map(|_| {
        Ok(AbortedTxn { producer_id: r.signed()?, first_offset: Offset(r.signed()?), last_offset: Offset(r.signed()?) })
    });
    let aborted = aborted.collect::<Result<_, MalformedBytes>>()?;
    (!input.pointers.is_empty()).then_some(JobInput { partition, input, aborted }).ok_or(MalformedBytes)
}

/// The ranges of the extents, in the order of their slots.
pub(super) fn encode_extents(mut extents: Vec<BuiltExtent>) -> Bytes {
    extents.sort_unstable_by_key(|(extent, _)| extent.slot);
    let mut out = BytesMut::new();
    extents.iter().flat_map(|(extent, _)| [extent.start, extent.len]).for_each(|number| varint::put(&mut out, number));
    out.freeze()
}

/// Expects an extent for each input.
pub fn decode_extents(inputs: &[JobInput], bytes: &[u8]) -> Result<Vec<BuiltExtent>, MalformedBytes> {
    let mut inputs: Vec<&CompactionInput> = inputs.iter().map(|of| &of.input).collect();
    inputs.sort_unstable_by_key(|input| input.slot);
    let mut r = VarintReader::new(bytes);
    let extents = inputs.into_iter().map(|CompactionInput { slot, pointers }| {
        Ok((Extent::replacing(*slot, pointers, ByteRange::new(r.u64()?, r.u64()?)), pointers.len()))
    });
    let extents = extents.collect::<Result<_, MalformedBytes>>()?;
    r.finish().map(|()| extents)
}
