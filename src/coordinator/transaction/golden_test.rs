//! Golden bytes of the verify request to a transaction coordinator and of its response.

use milepost_test_support::golden;
use milepost_types::{Partition, Producer, ShardId, TopicId};
use milepost_wire::protocol::ErrorCode;

use crate::transaction::verify::{PARTITION_ERRORS, VerifyRequest, decode_verify_response, encode_verify_response};

fn partition(topic: u8, index: i32) -> Partition {
    Partition { topic: TopicId::from_bytes([topic; 16]), index }
}

#[test]
fn verify_requests_keep_their_bytes() {
    let request = |add| VerifyRequest {
        state_partition: partition(1, 49),
        id: "id ä".into(),
        producer: Producer { id: 1 << 40, epoch: 3 },
        add,
        partitions: vec![(partition(2, 0), ShardId(1)), (partition(2, 7), ShardId(300)), (partition(3, 1), ShardId(2))],
    };
    for (add, name) in [(true, "transaction/add_request"), (false, "transaction/verify_request")] {
        golden::check(name, &request(add).encode());
        assert_eq!(VerifyRequest::decode(&golden::read(name)), Ok(request(add)));
    }
}

#[test]
fn verify_responses_keep_their_bytes() {
    let results: Vec<Result<u64, ErrorCode>> =
        [Ok(1), Ok(1 << 40)].into_iter().chain(PARTITION_ERRORS.map(Err)).collect();
    golden::check("transaction/verify_response", &encode_verify_response(&results));
    assert_eq!(decode_verify_response(&golden::read("transaction/verify_response")), Ok(results));
}
