//! One broker that responds as Kafka does, from a state that the test changes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use milepost_wire::batch::BatchHeader;
use milepost_wire::protocol::ErrorCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use uuid::Uuid;

pub struct ScriptedSource {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub struct State {
    pub cluster_id: String,
    pub topics: BTreeMap<String, Topic>,
    pub groups: BTreeMap<String, Group>,
    /// Topic, principal with an optional `@HOST`, operation and permission.
    pub acls: Vec<(&'static str, &'static str, i8, i8)>,
    /// The user may describe neither the cluster nor a group.
    pub hides_groups: bool,
    /// The configs that are set on topics. The others are defaults.
    pub own_configs: Vec<&'static str>,
    /// Connections are closed.
    pub is_down: bool,
    /// As Kafka 2.8, whose Fetch has no topic ids.
    pub has_old_fetch: bool,
    pub fetched_bytes: usize,
}

#[derive(Default)]
pub struct Topic {
    pub id: Uuid,
    pub configs: BTreeMap<&'static str, &'static str>,
    pub logs: Vec<Log>,
    pub fetch_error: i16,
}

#[derive(Default, Clone)]
pub struct Log {
    pub start: i64,
    pub end: i64,
    /// The offsets before `end` that are above the high watermark.
    pub uncommitted: i64,
    pub epoch: i32,
    pub batches: Vec<Bytes>,
}

#[derive(Default)]
pub struct Group {
    pub has_members: bool,
    /// Of partition 0, by topic.
    pub offsets: BTreeMap<&'static str, i64>,
}

/// `None` for a message of format 0 or 1, which begins with its last offset.
fn header(batch: &Bytes) -> Option<BatchHeader> {
    BatchHeader::peek(batch).ok()
}

fn end_of(batch: &Bytes) -> i64 {
    i64::from_be_bytes(*batch.first_chunk().unwrap())
        + header(batch).map_or(0, |of| i64::from(of.last_offset_delta))
        + 1
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

impl Log {
    /// At the end, in the current epoch.
    pub fn append(&mut self, batch: Bytes) {
        let mut batch = batch.to_vec();
        batch[..8].copy_from_slice(&self.end.to_be_bytes());
        batch[12..16].copy_from_slice(&self.epoch.to_be_bytes());
        self.batches.push(batch.into());
        self.end = end_of(self.batches.last().unwrap());
    }

    /// An unclean election.
    pub fn truncate(&mut self, end: i64) {
        self.batches.retain(|batch| end_of(batch) <= end);
        (self.end, self.epoch) = (end, self.epoch + 1);
    }

    /// The last batch may be cut off. Only the first one of a response may exceed the limit.
    fn read(&self, offset: i64, bytes_max: usize, is_first: bool) -> Bytes {
        let mut bytes = Vec::new();
        for batch in &self.batches[self.batches.partition_point(|batch| end_of(batch) <= offset)..] {
            let room = if is_first && bytes.is_empty() { batch.len() } else { bytes_max.saturating_sub(bytes.len()) };
            bytes.extend_from_slice(&batch[..room.min(batch.len())]);
            if room < batch.len() {
                break;
            }
        }
        bytes.into()
    }

    fn end_of_epoch(&self, epoch: i32) -> (i32, i64) {
        let next = self.batches.iter().filter_map(header).find(|batch| batch.leader_epoch.0 > epoch);
        let epochs = self.batches.iter().filter_map(header).map(|batch| batch.leader_epoch.0).chain([self.epoch]);
        (epochs.filter(|known| *known <= epoch).max().unwrap_or(epoch), next.map_or(self.end, |of| of.base_offset.0))
    }
}

impl State {
    /// Replaces a topic with this name.
    pub fn create(&mut self, name: &str, partitions: usize, configs: &[(&'static str, &'static str)]) -> &mut Log {
        let (configs, logs) = (configs.iter().copied().collect(), vec![Log::default(); partitions]);
        self.topics.insert(name.to_owned(), Topic { id: Uuid::new_v4(), configs, logs, fetch_error: 0 });
        self.log(name)
    }

    /// Partition 0.
    pub fn log(&mut self, topic: &str) -> &mut Log {
        &mut self.topics.get_mut(topic).unwrap().logs[0]
    }

    fn metadata(&self, address: SocketAddr) -> MetadataResponse {
        use metadata_response::*;
        let topics = self.topics.iter().map(|(name, topic)| {
            let partitions = (0..).zip(&topic.logs).map(|(index, log)| {
                MetadataResponsePartition::default().with_partition_index(index).with_leader_epoch(log.epoch)
            });
            let response = MetadataResponseTopic::default().with_name(Some(text(name).into()));
            let is_denied = topic.fetch_error == ErrorCode::TopicAuthorizationFailed.code();
            let response = response.with_topic_authorized_operations(if is_denied { 0 } else { i32::MAX });
            response.with_topic_id(topic.id).with_partitions(partitions.collect())
        });
        let broker = MetadataResponseBroker::default().with_host(text("127.0.0.1")).with_port(address.port().into());
        let response = MetadataResponse::default().with_cluster_id(Some(text(&self.cluster_id)));
        response.with_brokers(vec![broker]).with_topics(topics.collect())
    }

    fn fetch(&mut self, request: FetchRequest) -> FetchResponse {
        let (mut response, mut total) = (FetchResponse::default(), 0);
        for requested in &request.topics {
            let topic = self.topics.values().find(|topic| topic.id == requested.topic_id);
            let partitions = requested.partitions.iter().map(|of| {
                let data = fetch_response::PartitionData::default().with_partition_index(of.partition);
                let Some(topic) = topic else { return data.with_error_code(ErrorCode::UnknownTopicId.code()) };
                let log = &topic.logs[of.partition as usize];
                if topic.fetch_error != 0 {
                    return data.with_error_code(topic.fetch_error);
                } else if (0..log.epoch).contains(&of.current_leader_epoch) {
                    return data.with_error_code(ErrorCode::FencedLeaderEpoch.code());
                } else if !(log.start..=log.end - log.uncommitted).contains(&of.fetch_offset) {
                    return data.with_error_code(ErrorCode::OffsetOutOfRange.code());
                }
                let bytes_max = (request.max_bytes as usize).saturating_sub(total).min(of.partition_max_bytes as usize);
                let records = log.read(of.fetch_offset, bytes_max, total == 0);
                total += records.len();
                data.with_high_watermark(log.end).with_log_start_offset(log.start).with_records(Some(records))
            });
            let of_topic = fetch_response::FetchableTopicResponse::default().with_topic_id(requested.topic_id);
            response.responses.push(of_topic.with_partitions(partitions.collect()));
        }
        self.fetched_bytes += total;
        response
    }

    fn list_offsets(&self, request: ListOffsetsRequest) -> ListOffsetsResponse {
        use list_offsets_response::*;
        let topics = request.topics.into_iter().filter_map(|topic| {
            let logs = &self.topics.get(topic.name.as_str())?.logs;
            let partitions = topic.partitions.iter().map(|of| {
                let log = &logs[of.partition_index as usize];
                let found = ListOffsetsPartitionResponse::default().with_partition_index(of.partition_index);
                found.with_offset(if of.timestamp == -2 { log.start } else { log.end - log.uncommitted })
            });
            Some(ListOffsetsTopicResponse::default().with_partitions(partitions.collect()).with_name(topic.name))
        });
        ListOffsetsResponse::default().with_topics(topics.collect())
    }

    fn epoch_ends(&self, request: OffsetForLeaderEpochRequest) -> OffsetForLeaderEpochResponse {
        use offset_for_leader_epoch_response::*;
        let topics = request.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|of| {
                let log = &self.topics[topic.topic.as_str()].logs[of.partition as usize];
                let (epoch, end) = log.end_of_epoch(of.leader_epoch);
                EpochEndOffset::default().with_partition(of.partition).with_leader_epoch(epoch).with_end_offset(end)
            });
            OffsetForLeaderTopicResult::default().with_partitions(partitions.collect()).with_topic(topic.topic)
        });
        OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
    }

    fn describe_configs(&self, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
        use describe_configs_response::*;
        let results = request.resources.into_iter().filter_map(|resource| {
            let configs = self.topics.get(resource.resource_name.as_str())?.configs.iter().map(|(name, value)| {
                DescribeConfigsResourceResult::default()
                    .with_config_source(if self.own_configs.contains(name) { 1 } else { 5 })
                    .with_name(text(name))
                    .with_value(Some(text(value)))
            });
            Some(
                DescribeConfigsResult::default()
                    .with_configs(configs.collect())
                    .with_resource_name(resource.resource_name),
            )
        });
        DescribeConfigsResponse::default().with_results(results.collect())
    }

    fn describe_acls(&self) -> DescribeAclsResponse {
        use describe_acls_response::*;
        let resources = self.acls.iter().map(|&(topic, principal, operation, permission)| {
            let (principal, host) = principal.split_once('@').unwrap_or((principal, "*"));
            let acl = AclDescription::default().with_principal(text(principal)).with_host(text(host));
            let resource = DescribeAclsResource::default().with_resource_type(2).with_pattern_type(3);
            resource
                .with_resource_name(text(topic))
                .with_acls(vec![acl.with_operation(operation).with_permission_type(permission)])
        });
        DescribeAclsResponse::default().with_resources(resources.collect())
    }

    fn list_groups(&self) -> ListGroupsResponse {
        let groups = self.groups.iter().filter(|_| !self.hides_groups).map(|(id, group)| {
            let listed = list_groups_response::ListedGroup::default().with_group_id(text(id).into());
            listed.with_group_state(text(if group.has_members { "Stable" } else { "Empty" }))
        });
        ListGroupsResponse::default().with_groups(groups.collect())
    }

    fn offset_fetch(&self, request: OffsetFetchRequest) -> OffsetFetchResponse {
        use offset_fetch_response::*;
        if self.hides_groups {
            return OffsetFetchResponse::default().with_error_code(ErrorCode::GroupAuthorizationFailed.code());
        }
        let group = self.groups.get(request.group_id.as_str());
        let topics = group.iter().flat_map(|group| &group.offsets).map(|(topic, offset)| {
            let partition = OffsetFetchResponsePartition::default().with_committed_offset(*offset);
            let partition = partition.with_committed_leader_epoch(7).with_metadata(Some(text("note")));
            OffsetFetchResponseTopic::default().with_name(text(topic).into()).with_partitions(vec![partition])
        });
        OffsetFetchResponse::default().with_topics(topics.collect())
    }
}

impl ScriptedSource {
    pub async fn start() -> ScriptedSource {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let state = Arc::new(Mutex::new(State { cluster_id: "scripted".into(), ..State::default() }));
        let source = ScriptedSource { address: listener.local_addr().unwrap(), state: state.clone() };
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket, state.clone()));
            }
        });
        source
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

async fn serve(mut socket: TcpStream, state: Arc<Mutex<State>>) -> Option<()> {
    socket.set_nodelay(true).ok()?;
    loop {
        let mut frame = vec![0; socket.read_u32().await.ok()? as usize];
        socket.read_exact(&mut frame).await.ok()?;
        let (response, is_idle) = respond(&mut state.lock().unwrap(), socket.local_addr().ok()?, frame.into())?;
        if is_idle {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        socket.write_all(&[&(response.len() as u32).to_be_bytes(), &response[..]].concat()).await.ok()?;
    }
}

/// Also returns whether it is a Fetch without records. Panics on a request that would change the source.
fn respond(state: &mut State, address: SocketAddr, mut frame: Bytes) -> Option<(BytesMut, bool)> {
    let key = ApiKey::try_from(i16::from_be_bytes([frame[0], frame[1]])).unwrap();
    let version = i16::from_be_bytes([frame[2], frame[3]]);
    let header = RequestHeader::decode(&mut frame, key.request_header_version(version)).unwrap();
    let (mut out, fetched_bytes) = (BytesMut::new(), state.fetched_bytes);
    let header = ResponseHeader::default().with_correlation_id(header.correlation_id);
    header.encode(&mut out, key.response_header_version(version)).unwrap();
    macro_rules! request {
        () => {
            Decodable::decode(&mut frame, version).unwrap()
        };
    }
    let encoded = match key {
        ApiKey::ApiVersions => {
            let max = |key: i16| if state.has_old_fetch && key == ApiKey::Fetch as i16 { 12 } else { 99 };
            let api = |key| api_versions_response::ApiVersion::default().with_api_key(key).with_max_version(max(key));
            ApiVersionsResponse::default().with_api_keys((0..70).map(api).collect()).encode(&mut out, version)
        }
        ApiKey::Metadata => state.metadata(address).encode(&mut out, version),
        ApiKey::Fetch => state.fetch(request!()).encode(&mut out, version),
        ApiKey::ListOffsets => state.list_offsets(request!()).encode(&mut out, version),
        ApiKey::OffsetForLeaderEpoch => state.epoch_ends(request!()).encode(&mut out, version),
        ApiKey::DescribeConfigs => state.describe_configs(request!()).encode(&mut out, version),
        ApiKey::DescribeAcls => state.describe_acls().encode(&mut out, version),
        ApiKey::DescribeCluster => DescribeClusterResponse::default()
            .with_cluster_authorized_operations(if state.hides_groups { 0 } else { i32::MAX })
            .encode(&mut out, version),
        ApiKey::FindCoordinator => FindCoordinatorResponse::default()
            .with_host(text("127.0.0.1"))
            .with_port(address.port().into())
            .encode(&mut out, version),
        ApiKey::ListGroups => state.list_groups().encode(&mut out, version),
        ApiKey::OffsetFetch => state.offset_fetch(request!()).encode(&mut out, version),
        other => panic!("a mirror has sent {other:?}"),
    };
    encoded.unwrap();
    (!state.is_down).then_some((out, key == ApiKey::Fetch && state.fetched_bytes == fetched_bytes))
}
