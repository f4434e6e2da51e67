//! Tests of the state machine with a simulated clock, log and cluster metadata.

mod coordination;
mod joining;
mod migrating;
mod offsets;
mod reconciling;
mod static_members;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use milepost_shard::ShardEntry;
use milepost_shard::group::{Assignment, CommittedOffset, GroupChange, MemberState, StoredConsumerGroup};
use milepost_types::{LeaderEpoch, Partition, Slot};
use milepost_wire::protocol::ErrorCode;

use super::*;
use crate::group::classic::{ClassicGroupRequest, ClassicGroupResponse, MemberIdentity, OffsetCommit};
use crate::group::modern::assigned_partitions;
use crate::group::test_harness::{
    GroupHarness, REBALANCE_TIMEOUT_MS, SESSION_TIMEOUT, TERM, classic_join, error_of, heartbeat, heartbeat_request,
    join, t_partitions, topic_id, topics,
};
use crate::group::{HeartbeatResult, RequestId};

impl GroupHarness {
    /// Sends a heartbeat of a member that owns these partitions of `t`.
    fn report_owned(&mut self, member_id: &str, epoch: i32, owned: &[i32]) -> Result<HeartbeatResult, ErrorCode> {
        self.send_heartbeat(ConsumerHeartbeat { owned: Some(t_partitions(owned)), ..heartbeat(member_id, epoch) })
    }

    fn describe(&mut self) -> ConsumerGroupDescription {
        match self.request(ConsumerGroupRequest::Describe).into_consumer() {
            ConsumerGroupResponse::Described(description) => *description,
            other => panic!("{other:?}"),
        }
    }

    /// Kafka's name of the group state.
    fn state(&mut self) -> &'static str {
        self.describe().state
    }

    fn member(&mut self, id: &str) -> ConsumerMemberDescription {
        self.describe().members.into_iter().find(|member| member.id == id).expect("a member")
    }

    /// The group in applied state.
    fn stored(&self) -> &StoredConsumerGroup {
        self.state.groups().get(Slot(0), "g").and_then(|group| group.consumer()).expect("in the log")
    }
}

fn static_join(instance_id: &str, member_id: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat { instance_id: Some(instance_id.into()), ..join(member_id) }
}

fn leave(member_id: &str) -> ConsumerHeartbeat {
    heartbeat(member_id, LEAVE_GROUP_MEMBER_EPOCH)
}
