use proptest::prelude::*;

use super::*;
use crate::NodeId;
use crate::testing::node_set;
use crate::types::{Membership, StoredMembership};

fn without_group_id(mut bytes: Bytes) -> Bytes {
    decode_group_id(&mut bytes).expect("a group");
    bytes
}

#[test]
fn append_requests_round_trip() {
    let membership = Membership::new_with_defaults(vec![node_set([1, 2, 3])], [NodeId(4)]);
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(Payload(Bytes::from_static(b""))),
        EntryPayload::Membership(membership),
        EntryPayload::Normal(Payload(Bytes::from(vec![7; 40_000]))),
    ];
    let entries: Vec<LogEntry> =
        (8..).zip(payloads).map(|(index, payload)| LogEntry { log_id: log_id(2, index), payload }).collect();
    let request = AppendRequest {
        vote: Vote::new_committed(3, NodeId(1)),
        prev_log_id: Some(log_id(2, 7)),
        entries,
        leader_commit: None,
    };
    let (session, back) = decode_append_request(without_group_id(
        encode_append_request(GroupId(5), 9, &request).expect("consecutive entries"),
    ))
    .expect("own encoding");
    assert_eq!(session, 9);
    assert_eq!(format!("{request:?}"), format!("{back:?}"));
}

#[test]
fn a_commit_without_entries_is_small() {
    let request = AppendRequest {
        vote: Vote::new_committed(12, NodeId(3)),
        prev_log_id: Some(log_id(12, 100_000)),
        entries: vec![],
        leader_commit: Some(log_id(12, 100_000)),
    };
    assert!(encode_append_request(GroupId(3), 1, &request).expect("no entries").len() <= 14);
    assert_eq!(encode_append_response(&AppendResponse::Success).len(), 2);
}

#[test]
fn an_entry_costs_three_bytes_in_addition_to_its_payload() {
    let request = |count: u64| AppendRequest {
        vote: Vote::new_committed(3, NodeId(1)),
        prev_log_id: Some(log_id(3, 7)),
        entries: (8..8 + count)
            .map(|index| {
                let payload = EntryPayload::Normal(Payload(Bytes::from(vec![1; 100])));
                LogEntry { log_id: log_id(3, index), payload }
            })
            .collect(),
        leader_commit: None,
    };
    let bytes = |count| encode_append_request(GroupId(1), 1, &request(count)).expect("consecutive entries").len();
    assert_eq!(bytes(101) - bytes(1), 100 * 103);
}

#[test]
fn entries_that_do_not_follow_the_previous_one_are_not_encoded() {
    let request = |indexes: [u64; 2]| AppendRequest {
        vote: Vote::new_committed(3, NodeId(1)),
        prev_log_id: Some(log_id(3, 7)),
        entries: indexes.map(|index| LogEntry { log_id: log_id(3, index), payload: EntryPayload::Blank }).into(),
        leader_commit: None,
    };
    assert!(encode_append_request(GroupId(1), 1, &request([8, 9])).is_ok());
    assert_eq!(encode_append_request(GroupId(1), 1, &request([11, 12])), Err(EntryGap { expected: 8, found: 11 }));
    assert_eq!(encode_append_request(GroupId(1), 1, &request([8, 10])), Err(EntryGap { expected: 9, found: 10 }));
}

#[test]
fn only_a_transfer_by_the_own_leader_ends_its_lease() {
    let leader = |term| Some(Vote::new_committed(term, NodeId(1)));
    let decoded = |leadership_transfer_from, own_vote| {
        let request = VoteRequest { vote: Vote::new(4, NodeId(2)), last_log_id: None, leadership_transfer_from };
        let bytes = without_group_id(encode_vote_request(GroupId(1), &request));
        decode_vote_request(bytes, own_vote).expect("own encoding").leadership_transfer_from
    };
    assert_eq!(decoded(leader(3), leader(3)), leader(3));
    assert_eq!(decoded(None, leader(3)), None);
    for own_vote in [None, leader(2), leader(4)] {
        assert_eq!(decoded(leader(3), own_vote), None);
    }
}

#[test]
fn votes_snapshots_and_leader_transfers_round_trip() {
    let mut request = VoteRequest::new(Vote::new(4, NodeId(2)), Some(log_id(3, 9)));
    let leader = Some(Vote::new_committed(3, NodeId(1)));
    request.leadership_transfer_from = leader;
    assert_eq!(decode_vote_request(without_group_id(encode_vote_request(GroupId(1), &request)), leader), Ok(request));
    let response = VoteResponse::new(Vote::new(4, NodeId(2)), None, true);
    assert_eq!(decode_vote_response(encode_vote_response(&response)), Ok(response));
    let membership = Membership::new_with_defaults(vec![node_set([1])], []);
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(1, 8)),
        last_membership: StoredMembership::new(Some(log_id(1, 0)), membership),
    };
    let vote = Vote::new_committed(1, NodeId(1));
    let install = InstallSnapshotRequest {
        vote,
        meta,
        source: SnapshotSource::Store { key: "a/b".into() },
        bytes_len: 1 << 40,
        part_bytes: 9,
        crc: 3,
        log_checksum: u32::MAX,
    };
    assert_eq!(
        decode_install_snapshot_request(without_group_id(encode_install_snapshot_request(GroupId(1), &install))),
        Ok(install)
    );
    let request = TransferLeaderRequest::new(Vote::new_committed(1, NodeId(1)), NodeId(3), Some(log_id(1, 2)));
    assert_eq!(
        decode_transfer_leader_request(without_group_id(encode_transfer_leader_request(GroupId(1), &request))),
        Ok(request)
    );
    for response in [
        Ok(()),
        Err(TransferLeaderError::VoteChanged { expected: Vote::new(1, NodeId(1)), actual: Vote::new(2, NodeId(2)) }),
        Err(TransferLeaderError::LogNotFlushed { expected: Some(log_id(1, 1)), actual: None }),
    ] {
        assert_eq!(decode_transfer_leader_response(encode_transfer_leader_response(&response)), Ok(response));
    }
}

#[test]
fn checksum_messages_round_trip() {
    for majority in [None, Some(0), Some(u32::MAX)] {
        let request = ChecksumRequest { index: 1 << 40, majority };
        assert_eq!(
            decode_checksum_request(without_group_id(encode_checksum_request(GroupId(1), &request))),
            Ok(request)
        );
        assert_eq!(decode_checksum_response(encode_checksum_response(majority)), Ok(majority));
    }
    assert!(decode_checksum_request(Bytes::from_static(&[1, 0x81, 0x80, 0x80, 0x80, 0x10])).is_err(), "33 bits");
}

#[test]
fn a_failed_response_contains_the_reason() {
    assert_eq!(decode_vote_response(encode_unknown_group()), Err(ResponseError::UnknownGroup));
    assert_eq!(decode_append_response(encode_failure("full")), Err(ResponseError::Failed("full".into())));
}

proptest! {
    #[test]
    fn invalid_bytes_are_an_error_and_never_a_panic(bytes: Vec<u8>) {
        let bytes = Bytes::from(bytes);
        let _ = decode_append_request(bytes.clone());
        let _ = decode_vote_request(bytes.clone(), None);
        let _ = decode_install_snapshot_request(bytes.clone());
        let _ = decode_transfer_leader_request(bytes.clone());
        let _ = decode_checksum_request(bytes.clone());
        let _ = decode_snapshot_part_request(bytes.clone());
        let _ = decode_checksum_response(bytes.clone());
        let _ = decode_append_response(bytes.clone());
        let _ = decode_vote_response(bytes.clone());
        let _ = decode_transfer_leader_response(bytes);
    }
}
