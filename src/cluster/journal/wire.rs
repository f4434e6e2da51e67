//! Each request names a segment and a range of it. An append continues with its frame.

use bytes::Bytes;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{BrokerEpoch, BrokerId, ByteRange, ObjectId};

pub(super) fn request(id: ObjectId, range: ByteRange) -> Vec<u8> {
    let mut out = Vec::new();
    varint::put_signed(&mut out, id.broker.into());
    [id.epoch.0, id.sequence, range.start, range.len].into_iter().for_each(|number| varint::put(&mut out, number));
    out
}

pub fn split_request(body: Bytes) -> Result<(ObjectId, ByteRange, Bytes), MalformedBytes> {
    let mut r = VarintReader::new(&body);
    let id = ObjectId::segment(BrokerId(r.signed_int()?), BrokerEpoch(r.u64()?), r.u64()?);
    Ok((id, ByteRange::new(r.u64()?, r.u64()?), body.slice(body.len() - r.remaining()..)))
}
