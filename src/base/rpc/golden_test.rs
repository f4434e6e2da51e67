//! The bytes of responses between brokers, and the numbers of request kinds.

use milepost_test_support::golden;

use super::*;

/// Also fails for a new kind that is declared without its format level.
#[test]
fn request_kinds_of_the_first_level_keep_their_numbers() {
    let kinds = (0..=u8::MAX).filter(|kind| min_level(*kind) == Some(FormatLevel::FIRST));
    let text: String = kinds.map(|kind| format!("{kind} {}\n", kind_name(kind))).collect();
    golden::check("rpc/kinds", text.as_bytes());
}

#[test]
fn responses_keep_their_bytes() {
    let responses = [
        ("rpc/done", RpcResponse::Done(Bytes::from_static(b"body"))),
        ("rpc/other_leader", RpcResponse::NotLeader { leader: Some(NodeId(300)) }),
        ("rpc/no_leader", RpcResponse::NotLeader { leader: None }),
        ("rpc/unknown", RpcResponse::OutcomeUnknown),
        ("rpc/rejected", RpcResponse::Rejected("reason".into())),
    ];
    for (name, response) in responses {
        golden::check(name, &response.encode());
        assert_eq!(RpcResponse::decode(golden::read(name).into()), Ok(response));
    }
}
