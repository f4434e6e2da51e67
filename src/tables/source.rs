//! The committed records of a topic, and the offsets at which records are missing.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::{Buf, Bytes};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::{
    FetchRequest, FindCoordinatorRequest, GroupId, MetadataRequest, OffsetCommitRequest, TopicName,
};
use milepost_client::{BrokerError, Call, Client, ClientConfig};
use milepost_connection::Connection;
use milepost_connection::HostPort;
use milepost_reader::{Batch, Chunk, Position, Reader, ReaderConfig, Tcp};
use uuid::Uuid;

use crate::rows::{ErrorKind, Row};
use crate::{Fatal, one_line};

/// With this tagged field of Fetch, brokers return the empty batches with the sequences below.
const REPORT_MISSING_TAG: i32 = 10_001;
const LOST_SEQUENCE: i32 = -2;
const GAP_SEQUENCE: i32 = -3;
const BATCH_HEADER_BYTES: usize = 61;
/// The backoff of a broker is this multiple of the duration of the failed request. Timeouts then take at most 5 % of
/// the time for each broker, and a refused connection is retried at the next refresh.
const BACKOFF_FACTOR: u32 = 20;

#[derive(Debug, thiserror::Error)]
#[error("the topic does not exist")]
pub struct NoTopic;

pub struct Source {
    client: Arc<Client>,
    bootstrap: Vec<HostPort>,
    /// The first one gets all requests, because every broker serves every partition.
    brokers: Vec<HostPort>,
    /// An entry stays until the next response, so that an outage is logged once.
    backoff_until: HashMap<HostPort, Instant>,
    pub topic: String,
    pub topic_id: Uuid,
    pub partitions: usize,
    /// A broker fills a response in the order of the request.
    first_partition: usize,
}

/// Offsets of one partition. Their records are still compressed.
pub struct Piece {
    pub partition: usize,
    pub offsets: Range<i64>,
    content: Content,
}

enum Content {
    Batch(Batch),
    Missing(ErrorKind, &'static str),
    /// Markers, aborted records, or those that log cleaning has removed.
    Nothing,
}

impl Source {
    pub async fn open(connection: &Connection, topic: &str) -> Result<Source> {
        let mut config = ClientConfig::new(&connection.client_id, Tcp);
        (config.tls, config.login) = (connection.tls.clone(), connection.login.clone());
        let mut source = Source {
            client: Arc::new(Client::new(config)),
            bootstrap: connection.bootstrap.clone(),
            brokers: connection.bootstrap.clone(),
            backoff_until: HashMap::new(),
            topic: topic.to_owned(),
            topic_id: Uuid::nil(),
            partitions: 0,
            first_partition: 0,
        };
        source.refresh().await?;
        Ok(source)
    }

    fn name(&self) -> TopicName {
        TopicName(self.topic.clone().into())
    }

    /// Tries each broker once.
    async fn send<R: Call>(&mut self, request: &R) -> Result<R::Response> {
        let mut attempts = self.brokers.len();
        loop {
            attempts -= 1;
            let broker = &self.brokers[0];
            let sent_at = Instant::now();
            match self.client.send(&broker.host, broker.port, request).await {
                Ok(response) => {
                    self.backoff_until.remove(broker);
                    return Ok(response);
                }
                Err(e) if e.is_retriable() && attempts > 0 => {
                    let until = Instant::now() + sent_at.elapsed() * BACKOFF_FACTOR;
                    if self.backoff_until.insert(broker.clone(), until).is_none() {
                        tracing::warn!("trying another broker: {}", one_line(&anyhow!(e).context(broker.clone())));
                    }
                    self.brokers.rotate_left(1);
                }
                Err(e) => return Err(e).with_context(|| format!("broker {broker}")),
            }
        }
    }

    /// Learns of new partitions. Prefers a leader, which is a healthy broker in the zone of this client.
    pub async fn refresh(&mut self) -> Result<()> {
        let topics = vec![MetadataRequestTopic::default().with_name(Some(self.name()))];
        let request = MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false);
        let mut response = self.send(&request).await?;
        let topic = response.topics.first().context("the broker returned no topic")?;
        // Not fatal for a running table: a broker may lag, and a deleted topic may come back.
        ensure!(topic.error_code != ResponseError::UnknownTopicOrPartition.code(), NoTopic);
        BrokerError::check(topic.error_code, None).context("cannot describe the topic")?;
        if !self.topic_id.is_nil() && self.topic_id != topic.topic_id {
            bail!(Fatal("the topic was deleted and created again: choose another --table".into()));
        }
        self.topic_id = topic.topic_id;
        self.partitions = self.partitions.max(topic.partitions.len());
        let first_led = |id| topic.partitions.iter().position(|partition| partition.leader_id == id);
        response.brokers.sort_by_cached_key(|broker| first_led(broker.node_id).unwrap_or(usize::MAX));
        let last_used = self.brokers[0].clone();
        self.brokers =
            response.brokers.iter().map(|of| HostPort { host: of.host.to_string(), port: of.port as u16 }).collect();
        self.brokers.extend(self.bootstrap.clone());
        self.backoff_until.retain(|broker, _| self.brokers.contains(broker));
        let now = Instant::now();
        self.brokers.sort_by_key(|broker| self.backoff_until.get(broker).is_some_and(|until| *until > now));
        if self.brokers[0] != last_used {
            // `offsets` does not record failures, so it has to begin with a broker that responds.
            self.send(&request).await?;
        }
        Ok(())
    }

    /// By partition.
    pub async fn offsets(&self, position: Position) -> Result<Vec<i64>> {
        let mut config = ReaderConfig::default();
        config.retry_time = Duration::from_secs(10);
        let brokers = self.brokers.iter().map(|broker| (broker.host.clone(), broker.port)).collect();
        let reader = Reader::new(self.client.clone(), brokers, config);
        Ok(reader.offsets(&self.topic, 0..self.partitions as i32, position).await?.into_values().collect())
    }

    /// Adds the beginnings of `wanted`, which has a range for each partition. If one partition fails, the others are added.
    pub async fn fetch(
        &mut self,
        wanted: &[Range<i64>],
        bytes_max: usize,
        wait: Duration,
        pieces: &mut VecDeque<Piece>,
    ) -> Result<()> {
        let order = (0..wanted.len()).map(|position| (self.first_partition + position) % wanted.len());
        let partitions = order.filter(|index| !wanted[*index].is_empty()).map(|index| {
            FetchPartition::default()
                .with_partition(index as i32)
                .with_fetch_offset(wanted[index].start)
                .with_partition_max_bytes(bytes_max as i32 / 2)
        });
        let topic = FetchTopic::default().with_topic_id(self.topic_id).with_partitions(partitions.collect());
        let request = FetchRequest::default()
            .with_max_wait_ms(wait.as_millis() as i32)
            .with_min_bytes(1)
            .with_max_bytes(bytes_max as i32)
            .with_isolation_level(1)
            .with_topics(vec![topic])
            .with_unknown_tagged_field(REPORT_MISSING_TAG, Bytes::new());
        let response = self.send(&request).await?;
        BrokerError::check(response.error_code, None).context("cannot read the topic")?;
        let mut result = Ok(());
        let mut out_of_range = Vec::new();
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let partition = data.partition_index as usize;
            let range = wanted.get(partition).context("the broker returned another partition")?;
            if data.error_code == ResponseError::OffsetOutOfRange.code() {
                out_of_range.push(partition);
            } else if let Err(e) = split(data, range).map(|found| pieces.extend(found)) {
                result = Err(e.context(format!("cannot read partition {partition} from offset {}", range.start)));
            }
        }
        self.first_partition = pieces.back().map_or(self.first_partition, |piece| piece.partition + 1);
        if !out_of_range.is_empty() {
            let starts = self.offsets(Position::Start).await?;
            for partition in out_of_range {
                let offsets = wanted[partition].start..starts[partition];
                ensure!(!offsets.is_empty(), "offset {} is after the end of partition {partition}", offsets.start);
                let content = Content::Missing(ErrorKind::Lost, "were deleted before they were read");
                pieces.push_back(Piece { partition, offsets, content });
            }
        }
        result
    }

    pub async fn commit_offsets(&mut self, group: &str, offsets: &[i64]) -> Result<()> {
        let found = self.send(&FindCoordinatorRequest::default().with_key(group.to_owned().into())).await?;
        BrokerError::check(found.error_code, found.error_message.as_deref())?;
        let partitions = (0..).zip(offsets).map(|(index, offset)| {
            OffsetCommitRequestPartition::default().with_partition_index(index).with_committed_offset(*offset)
        });
        let topic = OffsetCommitRequestTopic::default().with_name(self.name()).with_partitions(partitions.collect());
        let request =
            OffsetCommitRequest::default().with_group_id(GroupId(group.to_owned().into())).with_topics(vec![topic]);
        let response = self.client.send(&found.host, found.port as u16, &request).await?;
        let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
        Ok(results.try_for_each(|result| BrokerError::check(result.error_code, None))?)
    }
}

/// In offset order.
fn split(data: PartitionData, wanted: &Range<i64>) -> Result<Vec<Piece>> {
    BrokerError::check(data.error_code, None)?;
    let partition = data.partition_index as usize;
    let marks = missing_ranges(data.records.as_deref().unwrap_or_default());
    let Chunk { offsets: read, batches, .. } = Chunk::of_response(data, wanted)?;
    let all = batches.into_iter().map(|batch| (batch.offsets(), Content::Batch(batch))).chain(marks);
    let mut pieces: Vec<Piece> = all
        .chain([(read.end - 1..read.end, Content::Nothing)])
        .map(|(of, content)| Piece { partition, offsets: of.start.max(read.start)..of.end.min(read.end), content })
        .filter(|piece| !piece.offsets.is_empty())
        .collect();
    pieces.sort_by_key(|piece| piece.offsets.end);
    Ok(pieces)
}

/// [`Chunk`] checks these batches, but leaves them out.
fn missing_ranges(mut batches: &[u8]) -> Vec<(Range<i64>, Content)> {
    let mut ranges = Vec::new();
    while let Some(header) = batches.get(..BATCH_HEADER_BYTES) {
        let [length, last_offset_delta, sequence, count] = [8, 23, 53, 57].map(|at| (&header[at..]).get_i32());
        let base_offset = (&header[..8]).get_i64();
        let offsets = base_offset..base_offset.saturating_add(i64::from(last_offset_delta) + 1);
        match (count, sequence) {
            (0, LOST_SEQUENCE) => {
                ranges.push((offsets, Content::Missing(ErrorKind::Lost, "were given up by a repair")))
            }
            (0, GAP_SEQUENCE) => ranges.push((offsets, Content::Missing(ErrorKind::Gap, "were skipped by a restore"))),
            _ => {}
        }
        batches = batches.get(12 + length as u32 as usize..).unwrap_or_default();
    }
    ranges
}

impl Piece {
    /// Stops after about `room` bytes, and keeps the remaining offsets.
    pub fn move_rows(&mut self, rows: &mut Vec<Row>, room: usize) {
        self.offsets.start = match &self.content {
            Content::Batch(batch) => self.add_records(batch, rows, room),
            Content::Missing(kind, cause) => {
                rows.push(Row::missing(self.partition, self.offsets.clone(), *kind, cause));
                self.offsets.end
            }
            Content::Nothing => self.offsets.end,
        };
    }

    /// Returns the next offset.
    fn add_records(&self, batch: &Batch, rows: &mut Vec<Row>, mut room: usize) -> i64 {
        let Range { start: mut next, end } = batch.offsets();
        for (record, remaining) in batch.records().zip((1..=batch.record_count() as i64).rev()) {
            let record = match record {
                Ok(record) => record,
                Err(e) => {
                    let offsets = next.max(self.offsets.start)..end;
                    let row = Row::missing(self.partition, offsets, ErrorKind::Lost, &format!("do not decode: {e}"));
                    rows.push(Row { value: Some(batch.bytes()[..].into()), ..row });
                    break;
                }
            };
            // Brokers do not check the offsets in compressed records. These must ascend, and stay within the batch.
            let offset = record.offset.min(end - remaining).max(next);
            next = offset + 1;
            if self.offsets.contains(&offset) {
                if room == 0 {
                    return offset;
                }
                room = room.saturating_sub(rows.push_mut(Row::new(self.partition, offset, &record)).bytes());
            }
        }
        self.offsets.end
    }
}
