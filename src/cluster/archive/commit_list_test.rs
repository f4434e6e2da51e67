use super::*;

fn commit(producer_id: i64, shard: ShardId) -> Commit {
    Commit { producer_id, txn_no: 1, shards: BTreeSet::from([COORDINATOR, shard]) }
}

const COORDINATOR: ShardId = ShardId(1);

#[test]
fn a_completed_commit_stays_until_a_round_has_all_its_shards() {
    let mut list = BTreeSet::from([commit(7, ShardId(2))]);
    for (absent, len) in [(ShardId(2), 1), (COORDINATOR, 1), (ShardId(3), 0)] {
        update(&mut list, Vec::new(), &BTreeSet::from([absent]));
        assert_eq!(list.len(), len, "without shard {absent}");
    }
}

#[test]
fn a_commit_enters_only_in_a_round_that_has_all_its_shards() {
    let mut list = BTreeSet::new();
    update(&mut list, vec![commit(7, ShardId(2)), commit(8, ShardId(3))], &BTreeSet::from([ShardId(2)]));
    assert_eq!(list, BTreeSet::from([commit(8, ShardId(3))]));
}
