use milepost_types::{LeaderEpoch, TopicId};
use milepost_wire::batch::BufList;

use super::*;

const TOPIC: u128 = 1;
const NOTHING: [i32; 0] = [];

fn topic(id: u128) -> TopicRef {
    TopicRef::Id(TopicId::from_bytes(id.to_be_bytes()))
}

fn partitions(indexes: &[i32]) -> PartitionSet {
    let mut set = PartitionSet::default();
    for index in indexes {
        let known = Watermarks::UNKNOWN;
        let client_epoch = LeaderEpoch(-1);
        let partition = RequestedPartition {
            topic: 0,
            index: *index,
            offset: Offset(0),
            client_epoch,
            bytes_max: 1,
            known,
            is_idle: false,
        };
        set.put(&topic(TOPIC), partition);
    }
    set
}

fn request(id: i32, epoch: i32, added: &[i32], forgotten: &[i32]) -> SessionRequest {
    let forgotten = forgotten.iter().map(|index| (topic(TOPIC), *index)).collect();
    SessionRequest { id, epoch, uses_topic_ids: true, partitions: partitions(added), forgotten }
}

fn response(index: i32, high_watermark: i64, record_bytes: usize) -> FetchPartition {
    let mut records = BufList::new();
    records.put(&vec![0; record_bytes]);
    FetchPartition {
        high_watermark: Offset(high_watermark),
        log_start_offset: Offset(0),
        records,
        ..FetchPartition::failed(index, ErrorCode::None)
    }
}

/// Partitions by their numbers, in the order in which they are read.
fn read_order(fetch: &SessionFetch) -> Vec<i32> {
    let mut indexes: Vec<i32> = fetch.partitions.partitions.iter().map(|p| p.index).collect();
    indexes.rotate_left(fetch.first);
    indexes
}

/// Ends a request with a response for each partition. Returns the session id and the partitions in the response.
fn end(
    sessions: &FetchSessions,
    fetch: SessionFetch,
    respond: impl Fn(i32) -> FetchPartition,
) -> Result<(i32, Vec<i32>), ErrorCode> {
    let mut changes = SessionChanges::default();
    let count = fetch.partitions.partitions.len();
    let mut included = Vec::new();
    for position in (fetch.first..count).chain(0..fetch.first) {
        let index = fetch.partitions.partitions[position].index;
        if fetch.has_news(position, &respond(index), &mut changes) {
            included.push(index);
        }
    }
    Ok((sessions.end(fetch, changes)?, included))
}

fn open(sessions: &FetchSessions, indexes: &[i32]) -> i32 {
    let fetch = sessions.begin(request(0, INITIAL_EPOCH, indexes, &[])).unwrap();
    let (id, included) = end(sessions, fetch, |index| response(index, 5, 0)).unwrap();
    assert_eq!(included, indexes);
    id
}

#[test]
fn responses_in_a_session_contain_only_news() {
    let sessions = FetchSessions::default();
    let id = open(&sessions, &[0, 1, 2]);
    assert_ne!(id, NO_SESSION);
    let mut epoch = 0;
    let mut poll = |respond: &dyn Fn(i32) -> FetchPartition| {
        epoch += 1;
        let fetch = sessions.begin(request(id, epoch, &[], &[])).unwrap();
        let (response_id, mut included) = end(&sessions, fetch, respond).unwrap();
        assert_eq!(response_id, id);
        included.sort_unstable();
        included
    };
    assert_eq!(poll(&|index| response(index, 5, 0)), NOTHING);
    let new_watermark = |index| response(index, if index == 1 { 6 } else { 5 }, 0);
    assert_eq!(poll(&new_watermark), [1]);
    assert_eq!(poll(&new_watermark), NOTHING);
    assert_eq!(poll(&|index| response(index, 5 + i64::from(index == 1), usize::from(index == 2))), [2]);
    let failed = |index| match index {
        0 => FetchPartition::failed(0, ErrorCode::NotLeaderOrFollower),
        _ => new_watermark(index),
    };
    assert_eq!((poll(&failed), poll(&failed)), (vec![0], vec![0]));
    assert_eq!(poll(&new_watermark), [0], "the client must learn that the error is gone");
    assert_eq!(poll(&new_watermark), NOTHING);
}

#[test]
fn requests_change_the_partitions_of_a_session() {
    let sessions = FetchSessions::default();
    let id = open(&sessions, &[0, 1, 2]);
    let fetch = sessions.begin(request(id, 1, &[3], &[0])).unwrap();
    let mut indexes = read_order(&fetch);
    indexes.sort_unstable();
    assert_eq!(indexes, [1, 2, 3]);
    assert_eq!(end(&sessions, fetch, |index| response(index, 5, 0)).unwrap(), (id, vec![3]));
    // A session without partitions is closed.
    let fetch = sessions.begin(request(id, 2, &[], &[1, 2, 3])).unwrap();
    assert_eq!(end(&sessions, fetch, |index| response(index, 5, 0)).unwrap(), (NO_SESSION, vec![]));
    assert_eq!(sessions.begin(request(id, 3, &[], &[])).unwrap_err(), ErrorCode::FetchSessionIdNotFound);
    assert_eq!(sessions.0.lock().unwrap().cost, 0);
}

#[test]
fn no_partition_is_always_last() {
    let sessions = FetchSessions::default();
    let id = open(&sessions, &[0, 1, 2, 3]);
    // Each response has room for the records of two partitions.
    let mut read = Vec::new();
    for epoch in 1..=4 {
        let fetch = sessions.begin(request(id, epoch, &[], &[])).unwrap();
        let with_records: Vec<i32> = read_order(&fetch).into_iter().take(2).collect();
        end(&sessions, fetch, |index| response(index, 5, usize::from(with_records.contains(&index)))).unwrap();
        read.extend(with_records);
    }
    assert_eq!(read, [1, 2, 3, 0, 1, 2, 3, 0]);
}

#[test]
fn a_wrong_epoch_or_version_is_rejected() {
    let sessions = FetchSessions::default();
    let id = open(&sessions, &[0]);
    let begin = |request| sessions.begin(request).map(drop);
    assert_eq!(begin(request(id, 2, &[], &[])), Err(ErrorCode::InvalidFetchSessionEpoch));
    let by_name = SessionRequest { uses_topic_ids: false, ..request(id, 1, &[], &[]) };
    assert_eq!(begin(by_name), Err(ErrorCode::FetchSessionTopicIdError));
    assert_eq!(begin(request(id ^ 1, 1, &[], &[])), Err(ErrorCode::FetchSessionIdNotFound));
    assert_eq!(begin(request(0, 1, &[], &[])), Err(ErrorCode::FetchSessionIdNotFound));
    // The client has given up waiting for a response and sent the next request.
    let first = sessions.begin(request(id, 1, &[], &[])).unwrap();
    let second = sessions.begin(request(id, 2, &[], &[])).unwrap();
    let respond = |index| response(index, 5, 0);
    assert_eq!(end(&sessions, first, respond), Err(ErrorCode::InvalidFetchSessionEpoch));
    assert_eq!(end(&sessions, second, respond), Ok((id, vec![])));
    // A complete request closes the session that it names.
    begin(request(id, FINAL_EPOCH, &[0], &[])).unwrap();
    assert_eq!(begin(request(id, 3, &[], &[])), Err(ErrorCode::FetchSessionIdNotFound));
}

#[tokio::test(start_paused = true)]
async fn sessions_are_limited_and_idle_ones_are_closed() {
    let sessions = FetchSessions::default();
    let many: Vec<i32> = (0..(PARTITIONS_MAX / 2) as i32).collect();
    let first = open(&sessions, &many);
    let second = open(&sessions, &many[2 * (SESSION_COST + TOPIC_COST)..]);
    assert_ne!(second, NO_SESSION);
    assert_eq!(open(&sessions, &[0]), NO_SESSION);
    // Nor can an open session grow.
    let grown = sessions.begin(request(second, 1, &[-1], &[]));
    assert_eq!(grown.map(drop), Err(ErrorCode::FetchSessionIdNotFound));
    tokio::time::advance(IDLE_TIME_MAX).await;
    assert_ne!(open(&sessions, &[0]), NO_SESSION);
    assert_eq!(sessions.begin(request(first, 1, &[], &[])).map(drop), Err(ErrorCode::FetchSessionIdNotFound));
    assert_eq!(sessions.lock().cost, 1 + SESSION_COST + TOPIC_COST);
}

#[test]
fn a_client_cannot_raise_the_limit_of_a_response() {
    use crate::fetch::RESPONSE_BYTES_MAX;
    use crate::fetch::request::FetchParams;

    let limit = |max_bytes: usize| {
        let fetch = FetchSessions::default().begin(request(0, FINAL_EPOCH, &[0], &[])).unwrap();
        let request = kafka_protocol::messages::FetchRequest::default().with_max_bytes(max_bytes as i32);
        FetchParams::new(&request, fetch, None).bytes_max
    };
    assert_eq!(
        [RESPONSE_BYTES_MAX - 1, RESPONSE_BYTES_MAX + 1].map(limit),
        [RESPONSE_BYTES_MAX - 1, RESPONSE_BYTES_MAX]
    );
}
