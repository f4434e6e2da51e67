//! Requests to the source of a mirror. All of them only read.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use anyhow::{Context, anyhow, bail, ensure};
use futures::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeClusterRequest;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use milepost_api::{MIRROR_TAG, PARTITIONS_MAX};
use milepost_base::config::HostPort;
use milepost_base::kafka_client::Connection;
use milepost_base::kafka_client::requests::{PartitionAtLeader, host_port, metadata_request, offsets_request};
use milepost_client::{BrokerError, Call, Client, ClientError};
use milepost_cluster::metadata::{Cluster, Mirror};
use milepost_cluster::zone::ZoneMapping;
use milepost_types::{LeaderEpoch, Offset, Timestamp, TopicId, with_causes};
use rand::seq::IndexedRandom;

use super::requests::unknown_mirror;
use super::{MirrorRequest, Origin};

/// Above the largest batch that Kafka accepts by default in a request (`socket.request.max.bytes`).
const RESPONSE_BYTES_MAX: u32 = 128 << 20;
/// Known brokers that are tried after the bootstrap addresses. Each may take the whole timeout.
const FALLBACKS_MAX: usize = 3;

type ClientWithConnection = (Client, Connection);

pub(super) struct Source {
    pub name: String,
    file: Option<PathBuf>,
    cluster_id: Option<String>,
    /// Dropped when the file may be outdated: after a rejected secret, or when no address responds. Not after a refusal
    /// because of the rate of logins, which a new client would only raise.
    client: Mutex<Option<Arc<ClientWithConnection>>>,
    known: Mutex<KnownAddresses>,
}

/// From the latest metadata.
#[derive(Default)]
struct KnownAddresses {
    responder: Option<HostPort>,
    brokers: Vec<HostPort>,
}

pub(super) struct SourceMetadata {
    pub cluster_id: String,
    /// The broker that has responded.
    pub address: HostPort,
    pub brokers: BTreeMap<i32, SourceBroker>,
    /// With the reason, if a topic cannot be used.
    pub topics: BTreeMap<String, Result<SourceTopic, String>>,
}

pub(super) struct SourceBroker {
    pub address: HostPort,
    pub rack: Option<String>,
}

pub(super) struct SourceTopic {
    pub id: TopicId,
    pub is_internal: bool,
    /// The leader and the leader epoch of each partition.
    pub partitions: Vec<(i32, LeaderEpoch)>,
}

/// By topic, an offset for each partition, or the reason why one is missing.
pub(super) type TopicOffsets = BTreeMap<String, Result<Vec<Offset>, String>>;

pub(super) fn text(error: &anyhow::Error) -> String {
    with_causes(error.as_ref())
}

fn is_denial(code: ResponseError) -> bool {
    matches!(
        code,
        ResponseError::TopicAuthorizationFailed
            | ResponseError::GroupAuthorizationFailed
            | ResponseError::ClusterAuthorizationFailed
            | ResponseError::TransactionalIdAuthorizationFailed
            | ResponseError::DelegationTokenAuthorizationFailed
    )
}

/// Names the permission, because Kafka's error does not.
pub(super) fn check(code: i16, permission: &str) -> anyhow::Result<()> {
    BrokerError::check(code, None).map_err(|e| {
        if is_denial(e.code) {
            anyhow!("the mirror's user lacks the permission {permission} at the source ({e})")
        } else {
            anyhow::Error::new(e).context("the source returns an error")
        }
    })
}

/// Finds the sources of mirrors by name.
pub(super) struct Sources {
    pub cluster: Cluster,
    pub directory: Option<PathBuf>,
    pub zones: ZoneMapping,
}

impl Sources {
    /// See [`Source::new`].
    pub fn open(&self, name: &str, cluster_id: Option<&str>) -> Source {
        Source::new(self.directory.as_deref(), name, cluster_id)
    }

    /// With connections of its own, for one request.
    pub fn source_of(&self, name: &str) -> anyhow::Result<(Arc<Mirror>, Source)> {
        let mirror = self.cluster.view().mirror(name).with_context(|| unknown_mirror(name))?.clone();
        let source = self.open(name, Some(&mirror.settings.source_cluster_id));
        Ok((mirror, source))
    }
}

impl Source {
    /// With `cluster_id`, another cluster at the source's addresses is an error.
    pub fn new(directory: Option<&Path>, name: &str, cluster_id: Option<&str>) -> Source {
        Source {
            name: name.to_owned(),
            file: directory.map(|directory| directory.join(format!("{name}.properties"))),
            cluster_id: cluster_id.map(str::to_owned),
            client: Mutex::default(),
            known: Mutex::default(),
        }
    }

    fn client(&self) -> anyhow::Result<Arc<ClientWithConnection>> {
        let mut client = self.client.lock().expect("no holder panics");
        if let Some(client) = &*client {
            return Ok(client.clone());
        }
        let connection =
            Connection::of_source(self.file.as_deref().context("the setting mirror_sources_dir is missing")?)?;
        let mut config = super::msk_iam::client_config(&connection);
        config.response_bytes_max = RESPONSE_BYTES_MAX;
        Ok(client.insert(Arc::new((Client::new(config), connection))).clone())
    }

    pub fn uses_iam(&self) -> bool {
        self.client().is_ok_and(|client| client.1.iam.is_some())
    }

    pub async fn send<R: Call>(&self, address: &HostPort, request: &R) -> anyhow::Result<R::Response> {
        let response = self.client()?.0.send(&address.host, address.port, request).await;
        if let Err(ClientError::Authentication(_) | ClientError::Tls(_)) = response {
            self.client.lock().expect("no holder panics").take();
        }
        let is_too_old = matches!(response, Err(ClientError::Unsupported(_)));
        let advice = if is_too_old { " needs the protocol of Kafka 3.1 or later" } else { "" };
        response.with_context(|| format!("source broker {address}{advice}"))
    }

    /// Where to ask for metadata, in this order.
    fn addresses(&self, bootstrap: &[HostPort]) -> Vec<HostPort> {
        let known = self.known.lock().expect("no holder panics");
        let fallbacks = known.brokers.sample(&mut rand::rng(), FALLBACKS_MAX);
        let mut seen = HashSet::new();
        known.responder.iter().chain(bootstrap).chain(fallbacks).filter(|of| seen.insert(*of)).cloned().collect()
    }

    /// Of these topics, or of all that the user may describe.
    pub async fn metadata(&self, topics: Option<&[&str]>) -> anyhow::Result<SourceMetadata> {
        let request = topics.map_or_else(|| metadata_request(&[]).with_topics(None), metadata_request);
        let (mut errors, mut limits_logins) = (Vec::new(), false);
        let bootstrap = self.client()?.1.bootstrap.clone();
        for address in &self.addresses(&bootstrap) {
            let response = self.send(address, &request).await.and_then(|response| {
                let found = response.cluster_id.as_deref().unwrap_or_default();
                let expected = self.cluster_id.as_deref().unwrap_or(found);
                ensure!(found == expected, "{address} is in cluster {found:?}, but the source is {expected:?}");
                Ok(response)
            });
            // The other addresses vary, and each new text would be logged as a new problem.
            errors.extend(response.as_ref().err().filter(|_| bootstrap.contains(address)).map(text));
            let error = response.as_ref().err().and_then(anyhow::Error::downcast_ref);
            limits_logins |= matches!(error, Some(ClientError::TooManyLogins(_)));
            let Ok(response) = response else { continue };
            let brokers = response.brokers.iter().map(|broker| {
                let address = host_port(&broker.host, broker.port);
                (broker.node_id.0, SourceBroker { address, rack: broker.rack.as_deref().map(str::to_owned) })
            });
            *self.known.lock().expect("no holder panics") = KnownAddresses {
                responder: Some(address.clone()),
                brokers: brokers.clone().map(|(_, broker)| broker.address).collect(),
            };
            let topic = |topic: &MetadataResponseTopic| {
                Some((topic.name.as_ref()?.to_string(), SourceTopic::of(topic).map_err(|e| text(&e))))
            };
            return Ok(SourceMetadata {
                cluster_id: response.cluster_id.as_deref().unwrap_or_default().to_owned(),
                address: address.clone(),
                brokers: brokers.collect(),
                topics: response.topics.iter().filter_map(topic).collect(),
            });
        }
        self.client.lock().expect("no holder panics").take_if(|_| !limits_logins);
        errors.sort();
        bail!("the source is unreachable: {}", errors.join("; "))
    }

    /// A result for each partition, in their order.
    pub async fn list_offsets(
        &self,
        leader: &HostPort,
        partitions: &[PartitionAtLeader<'_>],
        timestamp: Timestamp,
    ) -> anyhow::Result<Vec<anyhow::Result<Offset>>> {
        let response = self.send(leader, &offsets_request(partitions, timestamp)).await?;
        let found = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| ((topic.name.as_str(), partition.partition_index), partition))
        });
        let found: HashMap<_, _> = found.collect();
        let offset = |partition: &PartitionAtLeader| {
            let found = found.get(&(partition.topic, partition.index)).context("the source returns no offset")?;
            check(found.error_code, "Describe")?;
            ensure!((0..=milepost_shard::COPIED_OFFSET_MAX.0).contains(&found.offset), "the source returns no offset");
            Ok(Offset(found.offset))
        };
        Ok(partitions.iter().map(offset).collect())
    }

    /// The earliest or the latest offsets of whole topics. A broker that fails affects only its topics.
    pub async fn topic_offsets(
        &self,
        metadata: &SourceMetadata,
        topics: &[&str],
        timestamp: Timestamp,
    ) -> TopicOffsets {
        let mut offsets = TopicOffsets::new();
        let mut by_leader: BTreeMap<i32, Vec<PartitionAtLeader>> = BTreeMap::new();
        for &topic in topics {
            let partitions = metadata.topic(topic).map(|found| &found.partitions);
            for (index, &(leader, leader_epoch)) in (0..).zip(partitions.iter().copied().flatten()) {
                by_leader.entry(leader).or_default().push(PartitionAtLeader { topic, index, leader_epoch });
            }
            offsets.insert(topic.to_owned(), partitions.map(|partitions| vec![Offset(0); partitions.len()]));
        }
        let requests = by_leader.iter().map(|(leader, partitions)| async move {
            self.list_offsets(metadata.leader(*leader)?, partitions, timestamp).await
        });
        for (partitions, response) in by_leader.values().zip(join_all(requests).await) {
            for (position, PartitionAtLeader { topic, index, .. }) in partitions.iter().enumerate() {
                let of_topic = offsets.get_mut(*topic).expect("inserted above");
                match (response.as_ref().and_then(|results| results[position].as_ref()), &mut *of_topic) {
                    (Ok(offset), Ok(offsets)) => offsets[*index as usize] = *offset,
                    (Err(e), Ok(_)) => *of_topic = Err(format!("partition {index}: {}", text(e))),
                    (_, Err(_)) => {}
                }
            }
        }
        offsets
    }

    /// Empty unless the source is Milepost.
    pub async fn origins(
        &self,
        metadata: &SourceMetadata,
        topics: Vec<String>,
    ) -> anyhow::Result<BTreeMap<String, Origin>> {
        if topics.is_empty() {
            return Ok(BTreeMap::new());
        }
        let field = serde_json::to_vec(&MirrorRequest::Origins { topics })?;
        let request = DescribeClusterRequest::default().with_unknown_tagged_field(MIRROR_TAG, field.into());
        let response = self.send(&metadata.address, &request).await?;
        let Some(field) = response.unknown_tagged_fields.get(&MIRROR_TAG) else { return Ok(BTreeMap::new()) };
        serde_json::from_slice::<Result<_, String>>(field)?.map_err(|e| anyhow!("the source returns an error: {e}"))
    }
}

impl SourceMetadata {
    pub fn topic(&self, name: &str) -> Result<&SourceTopic, String> {
        let missing = "the source has no such topic, or the mirror's user lacks the permission Describe for it";
        self.topics.get(name).ok_or(missing)?.as_ref().map_err(String::clone)
    }

    pub fn leader(&self, id: i32) -> anyhow::Result<&HostPort> {
        Ok(&self.brokers.get(&id).context("it has no leader at the source")?.address)
    }
}

impl SourceTopic {
    fn of(topic: &MetadataResponseTopic) -> anyhow::Result<SourceTopic> {
        check(topic.error_code, "Describe")?;
        ensure!(!topic.topic_id.is_nil(), "the source has no topic ids: it needs the protocol of Kafka 3.1 or later");
        let count = topic.partitions.len();
        ensure!((1..=PARTITIONS_MAX as usize).contains(&count), "it has {count} partitions, not 1 to {PARTITIONS_MAX}");
        let mut partitions: Vec<_> = topic.partitions.iter().collect();
        partitions.sort_by_key(|partition| partition.partition_index);
        let is_complete = (0..).zip(&partitions).all(|(index, partition)| partition.partition_index == index);
        ensure!(is_complete, "the source lists only some of its partitions");
        let partitions =
            partitions.iter().map(|partition| (partition.leader_id.0, LeaderEpoch(partition.leader_epoch)));
        Ok(SourceTopic { id: topic.topic_id.into(), is_internal: topic.is_internal, partitions: partitions.collect() })
    }
}
