//! Wire format of the requests that lanes send to sequencers, and of their responses.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use milepost_shard::{CommitResult, EntryOutcome, Rejection};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{Offset, ShardId};

/// Prefixes a request with its shard. All requests to a shard begin with this.
pub fn with_shard(shard: ShardId, rest: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(rest.len() + 5);
    varint::put(&mut out, shard.into());
    out.put_slice(rest);
    out.freeze()
}

/// Removes the prefix of [`with_shard`].
///
/// # Errors
/// The prefix is missing or malformed.
pub fn split_shard(mut body: Bytes) -> Result<(ShardId, Bytes), MalformedBytes> {
    let mut r = VarintReader::new(&body);
    let shard = ShardId(r.int()?);
    let rest = r.remaining();
    Ok((shard, body.split_off(body.len() - rest)))
}

const APPENDED: u8 = 0;
const DUPLICATE: u8 = 1;
const HELD: u8 = 2;
const APPENDED_WITH_TIME: u8 = 3;
const DUPLICATE_WITH_TIME: u8 = 4;
const REJECTED: u8 = 16;

pub fn encode_outcome(outcome: &EntryOutcome) -> Bytes {
    let mut out = BytesMut::new();
    match outcome {
        EntryOutcome::Applied(results) => {
            out.put_u8(0);
            varint::put(&mut out, results.len() as u64);
            results.iter().for_each(|result| put_result(&mut out, result));
        }
        EntryOutcome::ObjectOutOfOrder { last_sequence } => {
            out.put_u8(1);
            varint::put(&mut out, *last_sequence);
        }
        EntryOutcome::Fenced => out.put_u8(2),
        EntryOutcome::PartitionResults(results) => {
            out.put_u8(3);
            varint::put(&mut out, results.len() as u64);
            for result in results {
                out.put_u8(result.err().map_or(0, |rejection| REJECTED + encode_rejection(rejection)));
            }
        }
        EntryOutcome::Rejected(rejection) => out.put_slice(&[4, encode_rejection(*rejection)]),
        EntryOutcome::PointersReplaced(replaced) => {
            out.put_u8(5);
            varint::put(&mut out, replaced.len() as u64);
            replaced.iter().for_each(|is_replaced| out.put_u8((*is_replaced).into()));
        }
    }
    out.freeze()
}

pub fn decode_outcome(bytes: &[u8]) -> Result<EntryOutcome, MalformedBytes> {
    let mut r = VarintReader::new(bytes);
    let outcome = match r.byte()? {
        0 => EntryOutcome::Applied((0..r.count(1)?).map(|_| decode_result(&mut r)).collect::<Result<_, _>>()?),
        1 => EntryOutcome::ObjectOutOfOrder { last_sequence: r.u64()? },
        2 => EntryOutcome::Fenced,
        3 => {
            let result = |r: &mut VarintReader| match r.byte()? {
                0 => Ok(Ok(())),
                code => Ok(Err(decode_rejection(code.wrapping_sub(REJECTED))?)),
            };
            EntryOutcome::PartitionResults((0..r.count(1)?).map(|_| result(&mut r)).collect::<Result<_, _>>()?)
        }
        4 => EntryOutcome::Rejected(decode_rejection(r.byte()?)?),
        5 => EntryOutcome::PointersReplaced(
            (0..r.count(1)?).map(|_| r.byte().map(|byte| byte != 0)).collect::<Result<_, _>>()?,
        ),
        _ => return Err(MalformedBytes),
    };
    r.finish()?;
    Ok(outcome)
}

/// First byte of a commit response with a throttle time.
const THROTTLED: u8 = 6;

/// The response to a commit request. The results are sent to the producers after the throttle time.
pub fn encode_commit_response(throttle_time: Duration, outcome: &EntryOutcome) -> Bytes {
    let outcome = encode_outcome(outcome);
    if throttle_time.is_zero() {
        return outcome;
    }
    let mut out = BytesMut::new();
    out.put_u8(THROTTLED);
    varint::put(&mut out, throttle_time.as_millis() as u64);
    out.put_slice(&outcome);
    out.freeze()
}

pub fn decode_commit_response(bytes: &[u8]) -> Result<(Duration, EntryOutcome), MalformedBytes> {
    let Some(rest) = bytes.strip_prefix(&[THROTTLED]) else { return Ok((Duration::ZERO, decode_outcome(bytes)?)) };
    let mut r = VarintReader::new(rest);
    let throttle_time = Duration::from_millis(r.u64()?);
    Ok((throttle_time, decode_outcome(&rest[rest.len() - r.remaining()..])?))
}

fn put_result(out: &mut BytesMut, result: &CommitResult) {
    let (code, code_with_time, base_offset, append_time) = match result {
        CommitResult::Appended { base_offset, append_time } => (APPENDED, APPENDED_WITH_TIME, base_offset, append_time),
        CommitResult::Duplicate { base_offset, append_time } => {
            (DUPLICATE, DUPLICATE_WITH_TIME, base_offset, append_time)
        }
        CommitResult::Held => return out.put_u8(HELD),
        CommitResult::Rejected(rejection) => return out.put_u8(REJECTED + encode_rejection(*rejection)),
    };
    out.put_u8(if append_time.is_some() { code_with_time } else { code });
    varint::put(out, base_offset.0 as u64);
    if let Some(time) = append_time {
        varint::put_signed(out, *time);
    }
}

fn decode_result(r: &mut VarintReader) -> Result<CommitResult, MalformedBytes> {
    Ok(match r.byte()? {
        APPENDED => CommitResult::Appended { base_offset: Offset(r.int()?), append_time: None },
        APPENDED_WITH_TIME => CommitResult::Appended { base_offset: Offset(r.int()?), append_time: Some(r.signed()?) },
        DUPLICATE => CommitResult::Duplicate { base_offset: Offset(r.int()?), append_time: None },
        DUPLICATE_WITH_TIME => {
            CommitResult::Duplicate { base_offset: Offset(r.int()?), append_time: Some(r.signed()?) }
        }
        HELD => CommitResult::Held,
        code => CommitResult::Rejected(decode_rejection(code.wrapping_sub(REJECTED))?),
    })
}

fn encode_rejection(rejection: Rejection) -> u8 {
    match rejection {
        Rejection::UnknownPartition => 0,
        Rejection::StaleProducerEpoch => 1,
        Rejection::OutOfOrderSequence => 2,
        Rejection::DuplicateSequence => 3,
        Rejection::SequenceGap => 4,
        Rejection::ResultForgotten => 5,
        Rejection::InvalidTxnState => 6,
        Rejection::StaleCoordinatorEpoch => 7,
        Rejection::TooManyProducers => 8,
    }
}

/// All rejections, in the order of their codes.
pub(super) const REJECTIONS: [Rejection; 9] = [
    Rejection::UnknownPartition,
    Rejection::StaleProducerEpoch,
    Rejection::OutOfOrderSequence,
    Rejection::DuplicateSequence,
    Rejection::SequenceGap,
    Rejection::ResultForgotten,
    Rejection::InvalidTxnState,
    Rejection::StaleCoordinatorEpoch,
    Rejection::TooManyProducers,
];

fn decode_rejection(code: u8) -> Result<Rejection, MalformedBytes> {
    REJECTIONS.get(usize::from(code)).copied().ok_or(MalformedBytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn appended(base_offset: i64, append_time: Option<i64>) -> CommitResult {
        CommitResult::Appended { base_offset: Offset(base_offset), append_time }
    }

    #[test]
    fn outcomes_decode_to_the_encoded_value() {
        let rejections = REJECTIONS.map(CommitResult::Rejected);
        let results = [
            appended(1 << 40, None),
            appended(3, Some(1_700_000_000_000)),
            CommitResult::Duplicate { base_offset: Offset(7), append_time: None },
            CommitResult::Duplicate { base_offset: Offset(7), append_time: Some(-1) },
            CommitResult::Held,
        ];
        let applied = EntryOutcome::Applied(results.into_iter().chain(rejections).collect());
        let partition_results = vec![Ok(()), Err(Rejection::StaleCoordinatorEpoch), Err(Rejection::UnknownPartition)];
        let outcomes = [
            applied,
            EntryOutcome::ObjectOutOfOrder { last_sequence: 9 },
            EntryOutcome::Fenced,
            EntryOutcome::PartitionResults(partition_results),
            EntryOutcome::Rejected(Rejection::InvalidTxnState),
            EntryOutcome::PointersReplaced(vec![true, false]),
        ];
        for outcome in outcomes {
            assert_eq!(decode_outcome(&encode_outcome(&outcome)), Ok(outcome));
        }
        assert!(decode_outcome(&[0, 200, 1]).is_err());
    }

    #[test]
    fn a_commit_response_contains_the_throttle_time() {
        let outcome = EntryOutcome::Applied(vec![appended(5, None)]);
        for time in [Duration::ZERO, Duration::from_millis(1_500)] {
            let encoded = encode_commit_response(time, &outcome);
            assert_eq!(decode_commit_response(&encoded), Ok((time, outcome.clone())));
        }
        assert!(decode_commit_response(&[THROTTLED]).is_err());
    }

    #[test]
    fn the_shard_prefix_can_be_removed() {
        let (shard, rest) = split_shard(with_shard(ShardId(300), b"rest")).unwrap();
        assert_eq!((shard, &rest[..]), (ShardId(300), &b"rest"[..]));
        assert!(split_shard(Bytes::new()).is_err());
    }
}
