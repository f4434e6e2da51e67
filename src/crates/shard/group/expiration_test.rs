use crate::group::group_test::{
    OFFSETS, TERM, apply, at, commit, committed, entry, expire, save_classic, shard, topic,
};
use crate::group::{GroupChange, GroupEntry};
use crate::{CreatePartitions, EntryOutcome, ShardEntry};
use milepost_types::{Offset, Slot};

#[test]
fn expirations_are_encoded_and_fenced() {
    let expired = expire(TERM, &[at(topic(1), 0), at(topic(2), 7)], 300);
    let bytes = expired.encode();
    assert_eq!(ShardEntry::decode(&bytes), Ok(expired));
    assert!((0..bytes.len()).all(|cut| ShardEntry::decode(&bytes[..cut]).is_err()));
    let mut state = shard();
    apply(&mut state, entry(TERM, 1, save_classic(0)));
    assert_eq!(apply(&mut state, expire(TERM + 1, &[], 1)), Some(EntryOutcome::Fenced));
    assert_eq!(state.groups().all().count(), 1);
    assert_eq!(apply(&mut state, expire(TERM, &[], 1)), None);
    assert_eq!(state.groups().all().count(), 0);
}

#[test]
fn groups_can_be_read_in_parts() {
    let mut state = shard();
    let create = CreatePartitions { topic: OFFSETS, partitions: vec![1], ..CreatePartitions::default() };
    apply(&mut state, ShardEntry::CreatePartitions(create));
    for (slot, id) in [(0, "a"), (0, "c"), (1, "a"), (1, "b")] {
        let ShardEntry::Group(group) = entry(TERM, 1, save_classic(0)) else { unreachable!() };
        apply(&mut state, ShardEntry::Group(GroupEntry { slot: Slot(slot), group_id: id.into(), ..group }));
    }
    let next = |after, count_max| -> Vec<(u32, String)> {
        let groups = state.groups().next_groups(after, count_max).into_iter();
        groups.map(|(slot, id, _)| (slot.0, id)).collect()
    };
    assert_eq!(next(None, 3), [(0, "a".into()), (0, "c".into()), (1, "a".into())]);
    assert_eq!(next(Some((Slot(0), "b")), 2), [(0, "c".into()), (1, "a".into())], "b has been deleted");
    assert_eq!(next(Some((Slot(1), "a")), 9), [(1, "b".into())]);
    assert_eq!(next(Some((Slot(1), "b")), 9), []);
}

#[test]
fn an_offset_that_was_committed_again_is_not_deleted_as_expired() {
    let mut state = shard();
    let old = at(topic(1), 0);
    let renewed = at(topic(1), 1);
    apply(&mut state, entry(TERM, 10, commit(old, 1)));
    apply(&mut state, entry(TERM, 10, commit(renewed, 1)));
    apply(&mut state, entry(TERM, 20, commit(renewed, 2)));
    apply(&mut state, expire(TERM, &[old, renewed], 10));
    assert_eq!((committed(&state, old), committed(&state, renewed)), (None, Some((Offset(2), 20))));
    apply(&mut state, entry(TERM, 30, GroupChange::DeleteOffsets { partitions: vec![renewed] }));
    assert!(state.groups().get(Slot(0), "g").is_some());
    apply(&mut state, expire(TERM, &[], 10));
    assert!(state.groups().get(Slot(0), "g").is_none());
}
