//! Runs [`milepost_reader`] with the flags of the command.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures::future::{BoxFuture, try_join_all};
use milepost_reader::lookup::Location;
use milepost_reader::{Bucket, Chunk, LoadError, ReadBytes, Reader, ReaderConfig};
use milepost_storage::{ObjectKey, ObjectStore, open_for_reading};
use milepost_types::ByteRange;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::read::TopicRange;
use crate::read::args::ReadArgs;
use crate::table::bytes;

const NEW_PARTITIONS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Fetched {
    pub topic: String,
    pub chunks: Vec<Chunk>,
}

struct OwnStore(Arc<dyn ObjectStore>);

impl Bucket for OwnStore {
    fn load<'a>(&'a self, location: &'a Location) -> BoxFuture<'a, Result<Bytes, LoadError>> {
        let range = ByteRange::new(location.start, location.len);
        Box::pin(async move { Ok(self.0.get_range(&ObjectKey::parse(&location.key)?, range).await?) })
    }
}

pub(super) async fn reader_config(read: &ReadArgs) -> anyhow::Result<ReaderConfig> {
    let mut config = ReaderConfig::default();
    // A few records are not worth whole extents.
    config.reads_directly = !read.no_direct && read.count.is_none() && read.last.is_none();
    if let Some(store) = &read.store {
        config.bucket = Some(Arc::new(OwnStore(open_for_reading(&store.url).await.context("--store")?)));
    }
    Ok(config)
}

/// Ends early if the output is closed.
pub(super) async fn fetch_all(
    reader: &Reader,
    read: &ReadArgs,
    topics: &[TopicRange],
    output: mpsc::Sender<Fetched>,
) -> anyhow::Result<()> {
    let fetching = async {
        for together in topics.chunks(if read.follow { topics.len() } else { 1 }) {
            try_join_all(together.iter().map(|range| fetch(reader, read, range, &output))).await?;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        result = fetching => result,
        () = output.closed() => Ok(()),
    }
}

/// Also sends empty lists, so that an export saves its checkpoint while it waits.
async fn fetch(
    reader: &Reader,
    read: &ReadArgs,
    range: &TopicRange,
    output: &mpsc::Sender<Fetched>,
) -> anyhow::Result<()> {
    let topic = range.look_up(reader).await?;
    let end = |index: &i32| if read.follow { i64::MAX } else { range.ends[index] };
    let ranges: Vec<_> = range.starts.iter().map(|(index, start)| (*index, *start..end(index))).collect();
    let mut reading = reader.read(&topic, ranges, read.isolation.into());
    let mut listed_at = Instant::now();
    while let Some(chunks) = reading.next().await?
        && output.send(Fetched { topic: topic.name.clone(), chunks }).await.is_ok()
    {
        if read.follow && read.topic.partitions.is_none() && listed_at.elapsed() > NEW_PARTITIONS_INTERVAL {
            range.look_up(reader).await?.partitions.for_each(|index| reading.add_partition(index, 0..i64::MAX));
            listed_at = Instant::now();
        }
    }
    let ReadBytes { from_bucket, from_brokers, .. } = reading.bytes();
    if from_bucket > 0 || read.store.is_some() {
        let total = from_bucket + from_brokers;
        eprintln!("{} % of {} read directly from the bucket", 100 * from_bucket / total.max(1), bytes(total));
    }
    Ok(())
}
