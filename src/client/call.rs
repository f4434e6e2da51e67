//! The requests that the client can send.

use std::ops::RangeInclusive;

use kafka_protocol::messages;
use kafka_protocol::protocol::Request;

/// A request for [`Client::send`](crate::Client::send).
pub trait Call: Request {
    const NAME: &'static str;
    /// Versions for which callers fill and read the same fields.
    const USABLE_VERSIONS: RangeInclusive<i16>;

    /// How long the client must not send to the broker (KIP-219).
    fn throttle_time_ms(response: &Self::Response) -> i32;
}

macro_rules! calls {
    ($($request:ident $versions:expr,)*) => {$(
        impl Call for messages::$request {
            const NAME: &'static str = stringify!($request);
            const USABLE_VERSIONS: RangeInclusive<i16> = $versions;

            fn throttle_time_ms(response: &Self::Response) -> i32 {
                response.throttle_time_ms
            }
        }
    )*};
}

calls! {
    AlterClientQuotasRequest 0..=1,
    AlterPartitionReassignmentsRequest 0..=0,
    AlterShareGroupOffsetsRequest 0..=0,
    AlterUserScramCredentialsRequest 0..=0,
    CreateAclsRequest 1..=3,
    CreatePartitionsRequest 1..=3,
    CreateTopicsRequest 5..=7,
    DeleteAclsRequest 1..=3,
    DeleteGroupsRequest 1..=2,
    DeleteRecordsRequest 2..=2,
    DeleteTopicsRequest 4..=5,
    DescribeAclsRequest 1..=3,
    DescribeClientQuotasRequest 0..=1,
    DescribeClusterRequest 0..=1,
    DescribeConfigsRequest 2..=4,
    DescribeShareGroupOffsetsRequest 0..=0,
    DescribeTransactionsRequest 0..=0,
    DescribeUserScramCredentialsRequest 0..=0,
    FetchRequest 13..=16,
    FindCoordinatorRequest 2..=3,
    IncrementalAlterConfigsRequest 0..=1,
    InitProducerIdRequest 1..=4,
    ListGroupsRequest 4..=5,
    ListOffsetsRequest 3..=6,
    ListPartitionReassignmentsRequest 0..=0,
    ListTransactionsRequest 0..=1,
    MetadataRequest 10..=12,
    OffsetCommitRequest 4..=8,
    OffsetDeleteRequest 0..=0,
    OffsetFetchRequest 4..=7,
    OffsetForLeaderEpochRequest 3..=4,
    ProduceRequest 8..=11,
    UnregisterBrokerRequest 0..=0,
    UpdateFeaturesRequest 1..=1,
}
