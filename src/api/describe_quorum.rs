use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::describe_quorum_request::TopicData as RequestedTopic;
use kafka_protocol::messages::describe_quorum_response::{Listener, Node, PartitionData, ReplicaState, TopicData};
use kafka_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use milepost_base::config::HostPort;
use milepost_base::runtime::now_ms;
use milepost_cluster::metadata::{Quorum, QuorumMember, RootState};
use milepost_security::Operation;
use milepost_types::{BrokerId, Timestamp};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::code_and_message;
use crate::common::internal_topics::CLUSTER_METADATA;
use crate::common::root_voters::directory_id;
use crate::{AdminError, ApiResult, RequestContext};

const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The name of the listener for other brokers. Kafka's listeners have names.
const LISTENER: &str = "INTERNAL";

/// Kafka's value for an unknown time.
const NO_TIME: Timestamp = -1;

/// DescribeQuorum (API 55, KIP-595). The metadata quorum is the root shard. Every broker accepts this request, and gets
/// the state from the leader of the root shard.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_quorum(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: DescribeQuorumRequest = decode(version, body)?;
    let is_cluster_metadata = |topic: &RequestedTopic| {
        topic.topic_name.as_str() == CLUSTER_METADATA
            && topic.partitions.iter().map(|partition| partition.partition_index).eq([0])
    };
    let authorized = authorize_cluster_operation(&context.permissions, Operation::Describe);
    if authorized.is_ok() && (request.topics.len() != 1 || !request.topics.iter().all(is_cluster_metadata)) {
        return encode(version, &DescribeQuorumResponse::default().with_topics(unknown_partitions(request)));
    }
    let quorum = match authorized {
        Ok(()) => admin.cluster.quorum(LEADER_TIMEOUT).await.map_err(AdminError::from),
        Err(e) => Err(e),
    };
    let (code, message) = code_and_message(&quorum);
    let response = DescribeQuorumResponse::default().with_error_code(code);
    // Version 2 added messages and nodes.
    let response = if version >= 2 { response.with_error_message(message) } else { response };
    let Ok(quorum) = quorum else { return encode(version, &response) };
    let view = admin.cluster.view();
    let partition = describe_partition(version, &view, &quorum, now_ms());
    let topic = TopicData::default()
        .with_topic_name(StrBytes::from_static_str(CLUSTER_METADATA).into())
        .with_partitions(vec![partition]);
    let response = response.with_topics(vec![topic]);
    encode(version, &if version >= 2 { response.with_nodes(nodes(&view)) } else { response })
}

/// Only the cluster metadata has a quorum. All other partitions get an error.
fn unknown_partitions(request: DescribeQuorumRequest) -> Vec<TopicData> {
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|requested| {
            let partition = PartitionData::default().with_partition_index(requested.partition_index);
            partition.with_error_code(ErrorCode::UnknownTopicOrPartition.code())
        });
        TopicData::default().with_topic_name(topic.topic_name).with_partitions(partitions.collect())
    });
    topics.collect()
}

fn describe_partition(version: i16, view: &RootState, quorum: &Quorum, now: Timestamp) -> PartitionData {
    let leader = view.broker_by_node(quorum.leader).map_or(BrokerId(-1), |broker| broker.id);
    let states = |voter: bool| {
        let members = quorum.members.iter().filter(move |member| member.voter == voter);
        members.filter_map(|member| describe_replica(version, view, quorum, member, now)).collect()
    };
    PartitionData::default()
        .with_leader_id(leader.0.into())
        .with_leader_epoch(i32::try_from(quorum.term).unwrap_or(i32::MAX))
        .with_high_watermark(quorum.commit_index as i64 + 1)
        .with_current_voters(states(true))
        .with_observers(states(false))
}

/// `None` for a node that no longer belongs to a broker: it is being removed from the quorum.
fn describe_replica(
    version: i16,
    view: &RootState,
    quorum: &Quorum,
    member: &QuorumMember,
    now: Timestamp,
) -> Option<ReplicaState> {
    let broker = view.broker_by_node(member.node)?;
    let last_contact = member.silent_ms.map_or(NO_TIME, |silent| now - silent as i64);
    let caught_up = member.match_index.is_some_and(|matched| matched >= quorum.last_log_index());
    let state = ReplicaState::default()
        .with_replica_id(broker.id.0.into())
        .with_log_end_offset(member.match_index.map_or(0, |matched| matched as i64 + 1));
    // Version 1 added timestamps, version 2 directory ids.
    let state = if version >= 1 {
        let last_caught_up = if caught_up { last_contact } else { NO_TIME };
        state.with_last_fetch_timestamp(last_contact).with_last_caught_up_timestamp(last_caught_up)
    } else {
        state
    };
    Some(if version >= 2 { state.with_replica_directory_id(directory_id(view, member.node)) } else { state })
}

fn nodes(view: &RootState) -> Vec<Node> {
    let nodes = view.brokers().map(|broker| {
        let address = broker.internal_address.parse::<HostPort>().ok();
        let listener = address.map(|at| {
            Listener::default()
                .with_name(StrBytes::from_static_str(LISTENER))
                .with_host(StrBytes::from_string(at.host))
                .with_port(at.port)
        });
        Node::default().with_node_id(broker.id.0.into()).with_listeners(listener.into_iter().collect())
    });
    nodes.collect()
}

#[cfg(test)]
mod tests {
    use milepost_types::NodeId;

    use super::*;
    use crate::common::sample;

    #[test]
    fn each_partition_without_a_quorum_gets_an_error() {
        use kafka_protocol::messages::describe_quorum_request;
        let partition = |index| describe_quorum_request::PartitionData::default().with_partition_index(index);
        let topic = RequestedTopic::default().with_topic_name(StrBytes::from_static_str("t").into());
        let topic = topic.with_partitions(vec![partition(0), partition(7)]);
        let topics = unknown_partitions(DescribeQuorumRequest::default().with_topics(vec![topic]));
        assert_eq!(topics[0].topic_name.as_str(), "t");
        let partitions = topics[0].partitions.iter();
        let codes: Vec<_> = partitions.map(|partition| (partition.partition_index, partition.error_code)).collect();
        assert_eq!(codes, [(0, 3), (7, 3)]);
    }

    #[test]
    fn voters_and_observers_are_listed_with_their_progress() {
        let view = sample::cluster(&["a", "b", "c"]);
        let member = |node, voter, matched, silent_ms| QuorumMember { node, voter, match_index: matched, silent_ms };
        let members = vec![
            member(NodeId(2), true, Some(9), Some(0)),
            member(NodeId(1), true, Some(7), Some(40)),
            member(NodeId(3), false, None, None),
            member(NodeId(77), true, None, None),
        ];
        let quorum = Quorum { term: 5, leader: NodeId(2), commit_index: 8, members };
        let partition_data = describe_partition(2, &view, &quorum, 1000);
        assert_eq!((partition_data.leader_id.0, partition_data.leader_epoch, partition_data.high_watermark), (1, 5, 9));
        let progress = |states: &[ReplicaState]| -> Vec<_> {
            let progress_of = |s: &ReplicaState| {
                (s.replica_id.0, s.log_end_offset, s.last_fetch_timestamp, s.last_caught_up_timestamp)
            };
            states.iter().map(progress_of).collect()
        };
        assert_eq!(progress(&partition_data.current_voters), [(1, 10, 1000, 1000), (0, 8, 960, -1)]);
        assert_eq!(progress(&partition_data.observers), [(2, 0, -1, -1)]);
    }
}
