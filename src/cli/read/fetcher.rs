//! Runs [`milepost_reader`] with the flags of the command.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::future::BoxFuture;
use milepost_reader::lookup::Location;
use milepost_reader::{Bucket, Chunk, LoadError, ReadBytes, Reader, ReaderConfig};
use tokio::sync::mpsc;
use tokio::time::Instant;
use uuid::Uuid;

use crate::cli::table::bytes;
use crate::config::record_args::ReadArgs;
use crate::storage::{ObjectKey, ObjectStore, open_for_reading};
use crate::types::ByteRange;

const NEW_PARTITIONS_INTERVAL: Duration = Duration::from_secs(5);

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
    config.reads_directly = !read.no_direct && read.count.is_none();
    if let Some(store) = &read.store {
        config.bucket = Some(Arc::new(OwnStore(open_for_reading(&store.url).await.context("--store")?)));
    }
    Ok(config)
}

/// Also sends empty lists, so that an export saves its checkpoint while it waits.
pub(super) async fn fetch(
    reader: &Reader,
    read: &ReadArgs,
    topic_id: Uuid,
    ranges: Vec<(i32, Range<i64>)>,
    output: &mpsc::Sender<Vec<Chunk>>,
) -> anyhow::Result<()> {
    let look_up = || async {
        let topic = reader.topic(&read.topic.topic).await?;
        ensure!(topic.id == topic_id, "the topic was deleted");
        Ok(topic)
    };
    let (mut reading, mut listed_at) = (reader.read(&look_up().await?, ranges, read.isolation.into()), Instant::now());
    while let Some(chunks) = reading.next().await?
        && output.send(chunks).await.is_ok()
    {
        if read.follow && read.topic.partitions.is_none() && listed_at.elapsed() > NEW_PARTITIONS_INTERVAL {
            look_up().await?.partitions.for_each(|index| reading.add_partition(index, 0..i64::MAX));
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
