//! Topics and their offsets. Every broker serves every partition, so requests go to one broker until it fails.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::BoxFuture;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ListOffsetsRequest, MetadataRequest, TopicName};
use milepost_client::{Call, Client, Connector, Stream};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::bucket::SignedUrls;
use crate::error::with_causes;
use crate::{Bucket, ReadError, Reading};

const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Shorter failures are normal, for example during an election.
const SILENT_RETRIES: u32 = 12;
const NO_RESULT: ReadError = ReadError::Unexpected("returned no result");

/// By partition.
pub type Offsets = BTreeMap<i32, i64>;

/// The discriminants are Kafka's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    ReadUncommitted = 0,
    /// Leaves out aborted transactions, and ends before open ones.
    ReadCommitted = 1,
}

#[derive(Debug, Clone, Copy)]
pub enum Position {
    Start,
    End(Isolation),
    /// The first record at or after these milliseconds since 1970. Its offset is -1 if there is none.
    Time(i64),
}

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Topic {
    pub name: String,
    pub id: Uuid,
    pub partitions: Range<i32>,
}

#[non_exhaustive]
pub struct ReaderConfig {
    /// Whether to ask for locations in the bucket.
    pub reads_directly: bool,
    /// Replaces signed URLs.
    pub bucket: Option<Arc<dyn Bucket>>,
    /// Shorter extents are not worth the price of a GET.
    pub extent_bytes_min: u64,
    /// Extents that are being loaded, or wait for the caller. One is always allowed.
    pub loads_max: usize,
    pub load_bytes_max: u64,
    /// How long a request is repeated.
    pub retry_time: Duration,
    /// Gets the problems that the reader works around. The default logs them with `tracing`.
    pub warn: fn(&str),
}

impl Default for ReaderConfig {
    fn default() -> ReaderConfig {
        ReaderConfig {
            reads_directly: true,
            bucket: None,
            extent_bytes_min: 64 << 10,
            loads_max: 8,
            load_bytes_max: 128 << 20,
            retry_time: Duration::from_secs(60),
            warn: |message| tracing::warn!("{message}"),
        }
    }
}

/// The sockets of the operating system, for [`ClientConfig::new`](crate::ClientConfig::new).
pub struct Tcp;

impl Connector for Tcp {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let socket = TcpStream::connect((host, port)).await?;
            socket.set_nodelay(true)?;
            Ok(Box::new(socket) as Box<dyn Stream>)
        })
    }
}

pub struct Reader {
    client: Arc<Client>,
    brokers: Vec<(String, u16)>,
    failures: AtomicUsize,
    pub(crate) config: ReaderConfig,
    pub(crate) bucket: Arc<dyn Bucket>,
}

impl Reader {
    /// `brokers` are hosts and ports, in the order in which they are tried. Begin with those of the reader's zone.
    ///
    /// # Panics
    /// `brokers` is empty.
    pub fn new(client: impl Into<Arc<Client>>, brokers: Vec<(String, u16)>, config: ReaderConfig) -> Reader {
        assert!(!brokers.is_empty(), "a reader needs the address of a broker");
        let bucket = config.bucket.clone().unwrap_or_else(|| Arc::new(SignedUrls::default()));
        Reader { client: client.into(), brokers, failures: AtomicUsize::new(0), config, bucket }
    }

    pub async fn topic(&self, name: &str) -> Result<Topic, ReadError> {
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        let request = MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(false);
        self.retry(|| async {
            let topic = self.send(&request).await?.topics.pop().ok_or(NO_RESULT)?;
            if topic.error_code == ResponseError::UnknownTopicOrPartition.code() {
                return Err(ReadError::UnknownTopic(name.to_owned()));
            }
            ReadError::check(topic.error_code, None, || format!("topic {name:?}"))?;
            Ok(Topic { name: name.to_owned(), id: topic.topic_id, partitions: 0..topic.partitions.len() as i32 })
        })
        .await
    }

    /// Returns an offset for each of the partitions.
    pub async fn offsets(
        &self,
        topic: &str,
        partitions: impl IntoIterator<Item = i32>,
        position: Position,
    ) -> Result<Offsets, ReadError> {
        let (time, isolation) = match position {
            Position::Start => (-2, Isolation::ReadUncommitted),
            Position::End(isolation) => (-1, isolation),
            Position::Time(time) => (time.max(0), Isolation::ReadUncommitted),
        };
        let partition = |index| ListOffsetsPartition::default().with_partition_index(index).with_timestamp(time);
        let partitions = partitions.into_iter().map(partition).collect();
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_isolation_level(isolation as i8)
            .with_topics(vec![ListOffsetsTopic::default().with_name(topic_name(topic)).with_partitions(partitions)]);
        self.retry(|| async {
            let mut offsets = Offsets::new();
            for result in self.send(&request).await?.topics.pop().ok_or(NO_RESULT)?.partitions {
                ReadError::check(result.error_code, None, || {
                    format!("no offset of {topic}:{}", result.partition_index)
                })?;
                offsets.insert(result.partition_index, result.offset);
            }
            let requested = request.topics[0].partitions.iter().map(|requested| requested.partition_index);
            requested.map(|index| Ok((index, *offsets.get(&index).ok_or(NO_RESULT)?))).collect()
        })
        .await
    }

    /// Reads a range of each partition. It waits for offsets that do not exist yet, so a range up to `i64::MAX` never ends.
    pub fn read(
        &self,
        topic: &Topic,
        offsets: impl IntoIterator<Item = (i32, Range<i64>)>,
        isolation: Isolation,
    ) -> Reading<'_> {
        Reading::new(self, topic.clone(), offsets.into_iter().collect(), isolation)
    }

    /// Reads all partitions up to their present ends. A transaction may be included in only some of them.
    pub async fn read_all(&self, topic: &str, isolation: Isolation) -> Result<Reading<'_>, ReadError> {
        let found = self.topic(topic).await?;
        let ends = self.offsets(topic, found.partitions.clone(), Position::End(isolation)).await?;
        let starts = self.offsets(topic, found.partitions.clone(), Position::Start).await?;
        Ok(self.read(&found, starts.into_iter().map(|(index, start)| (index, start..ends[&index])), isolation))
    }

    pub(crate) async fn send<R: Call>(&self, request: &R) -> Result<R::Response, ReadError> {
        let (host, port) = &self.brokers[self.failures.load(Relaxed) % self.brokers.len()];
        let response = self.client.send(host, *port, request).await;
        response.map_err(|source| ReadError::NoResponse { address: format!("{host}:{port}"), source })
    }

    /// Repeats `attempt` after errors that may pass, each time with the next broker.
    pub(crate) async fn retry<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, ReadError>
    where
        F: Future<Output = Result<T, ReadError>>,
    {
        let (mut failed_at, mut retries) = (None, 0);
        let mut has_time = || failed_at.get_or_insert_with(Instant::now).elapsed() < self.config.retry_time;
        loop {
            let error = match attempt().await {
                Err(e) if e.is_retriable() && has_time() => e,
                result => return result,
            };
            retries += 1;
            if retries == SILENT_RETRIES {
                (self.config.warn)(&format!("retrying: {}", with_causes(&error)));
            }
            self.failures.fetch_add(1, Relaxed);
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn topic_name(name: &str) -> TopicName {
    TopicName(name.to_owned().into())
}
