//! The encoding of items that belong to partitions. Consecutive items of the same topic share one topic id.

use bytes::{BufMut, BytesMut};

use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{Partition, TopicId};

/// `put_rest` encodes an item without its partition.
pub fn put<T>(
    out: &mut BytesMut,
    items: &[T],
    partition: impl Fn(&T) -> Partition,
    put_rest: impl Fn(&mut BytesMut, &T),
) {
    let runs: Vec<&[T]> = items.chunk_by(|a, b| partition(a).topic == partition(b).topic).collect();
    varint::put(out, runs.len() as u64);
    for run in runs {
        out.put_slice(partition(&run[0]).topic.as_bytes());
        varint::put(out, run.len() as u64);
        for item in run {
            varint::put(out, partition(item).index as u64);
            put_rest(out, item);
        }
    }
}

/// `read_rest` decodes an item after its partition.
pub fn read<T>(
    r: &mut VarintReader,
    read_rest: impl Fn(&mut VarintReader, Partition) -> Result<T, MalformedBytes>,
) -> Result<Vec<T>, MalformedBytes> {
    let mut items = Vec::new();
    for _ in 0..r.count(17)? {
        let topic = TopicId::from_bytes(r.array()?);
        for _ in 0..r.count(1)? {
            let index = r.int()?;
            items.push(read_rest(r, Partition { topic, index })?);
        }
    }
    Ok(items)
}
