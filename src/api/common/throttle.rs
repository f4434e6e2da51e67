//! Writes the throttle time into encoded responses.

use milepost_wire::batch::BufList;

use crate::Api;

/// Where a response has its throttle time (KIP-219).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ThrottleTime {
    /// The response has no throttle time, or one that is always 0 here.
    Missing,
    /// The first field, since this version.
    First { since: i16 },
    /// The second field, after an error code.
    AfterErrorCode,
    /// The last field, since this version.
    Last { since: i16 },
}

impl Api {
    /// Sets the throttle time in an encoded response. Returns false if the response has no such field.
    pub fn set_throttle_time(&self, version: i16, body: &mut BufList, throttle_ms: i32) -> bool {
        let position = match self.throttle_time {
            ThrottleTime::First { since } if version >= since => Some(0),
            ThrottleTime::AfterErrorCode => Some(2),
            ThrottleTime::Last { since } if version >= since => {
                // Flexible versions end with an empty list of tagged fields.
                let is_flexible = self.key.response_header_version(version) > 0;
                body.len().checked_sub(if is_flexible { 5 } else { 4 })
            }
            ThrottleTime::Missing | ThrottleTime::First { .. } | ThrottleTime::Last { .. } => None,
        };
        position.is_some_and(|position| body.overwrite(position, &throttle_ms.to_be_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kafka_protocol::messages::*;
    use kafka_protocol::protocol::{Decodable, Encodable};
    use milepost_wire::protocol::{ApiKey, decode, encode};

    use crate::find_api;

    /// Whether the responses of every supported version have the throttle time, and all other fields are unchanged.
    fn has_throttle_time<T: Encodable + Decodable + Default + PartialEq + 'static>(
        api: ApiKey,
        with: impl Fn(T) -> T,
    ) -> bool {
        let entry = find_api(api as i16).unwrap();
        // Versions that the generated codec does not have are derived from its newest one.
        entry.versions.clone().all(|version| {
            let mut body = encode(version, &T::default()).unwrap();
            if !entry.set_throttle_time(version, &mut body, 77) {
                return version < 3;
            }
            let throttled: T = decode(version, Bytes::from(body.to_vec())).unwrap();
            throttled == with(decode(version, Bytes::from(encode(version, &T::default()).unwrap().to_vec())).unwrap())
        })
    }

    #[test]
    fn every_response_with_a_throttle_field_gets_the_throttle_time() {
        macro_rules! check {
            ($($api:ident $response:ident,)*) => {
                [$((ApiKey::$api, has_throttle_time::<$response>(ApiKey::$api, |mut r| { r.throttle_time_ms = 77; r })),)*]
            };
        }
        let results = check! {
            Produce ProduceResponse,
            Fetch FetchResponse,
            ListOffsets ListOffsetsResponse,
            Metadata MetadataResponse,
            OffsetCommit OffsetCommitResponse,
            OffsetFetch OffsetFetchResponse,
            FindCoordinator FindCoordinatorResponse,
            JoinGroup JoinGroupResponse,
            Heartbeat HeartbeatResponse,
            LeaveGroup LeaveGroupResponse,
            SyncGroup SyncGroupResponse,
            DescribeGroups DescribeGroupsResponse,
            ListGroups ListGroupsResponse,
            DeleteGroups DeleteGroupsResponse,
            OffsetDelete OffsetDeleteResponse,
            CreateTopics CreateTopicsResponse,
            DeleteTopics DeleteTopicsResponse,
            InitProducerId InitProducerIdResponse,
            OffsetForLeaderEpoch OffsetForLeaderEpochResponse,
            DescribeConfigs DescribeConfigsResponse,
            AlterConfigs AlterConfigsResponse,
            IncrementalAlterConfigs IncrementalAlterConfigsResponse,
            CreatePartitions CreatePartitionsResponse,
            DescribeCluster DescribeClusterResponse,
            DescribeTopicPartitions DescribeTopicPartitionsResponse,
            UpdateFeatures UpdateFeaturesResponse,
            DescribeClientQuotas DescribeClientQuotasResponse,
            AlterClientQuotas AlterClientQuotasResponse,
            DescribeAcls DescribeAclsResponse,
            CreateAcls CreateAclsResponse,
            DeleteAcls DeleteAclsResponse,
            DescribeUserScramCredentials DescribeUserScramCredentialsResponse,
            AlterUserScramCredentials AlterUserScramCredentialsResponse,
            GetTelemetrySubscriptions GetTelemetrySubscriptionsResponse,
            PushTelemetry PushTelemetryResponse,
            ListConfigResources ListConfigResourcesResponse,
            ShareFetch ShareFetchResponse,
            ShareAcknowledge ShareAcknowledgeResponse,
            DescribeShareGroupOffsets DescribeShareGroupOffsetsResponse,
            AlterShareGroupOffsets AlterShareGroupOffsetsResponse,
            DeleteShareGroupOffsets DeleteShareGroupOffsetsResponse,
            CreateDelegationToken CreateDelegationTokenResponse,
            RenewDelegationToken RenewDelegationTokenResponse,
            ExpireDelegationToken ExpireDelegationTokenResponse,
            DescribeDelegationToken DescribeDelegationTokenResponse,
        };
        for (api, has_throttle_time) in results {
            assert!(has_throttle_time, "{api:?}");
        }
    }
}
