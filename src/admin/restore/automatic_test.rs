use milepost_cluster::metadata::sample;

use super::*;

fn needs_restore(root: &RootState, lost: &[u64]) -> bool {
    has_lost_majority(root, &BTreeSet::from([1, 2, 3].map(NodeId)), NodeId(lost[0]), |node| lost.contains(&node.0))
}

#[test]
fn the_root_shard_survives_the_loss_of_a_minority() {
    let root = sample::brokers(&["a", "b", "c", "a"]);
    assert!(!needs_restore(&root, &[1, 4]));
    assert!(needs_restore(&root, &[1, 3]));
}

#[test]
fn half_of_the_voters_of_a_shard_count_only_if_it_has_partitions() {
    let mut root = sample::brokers(&["a", "b", "c", "a"]);
    sample::create_shard(&mut root, [3, 4]);
    assert!(!needs_restore(&root, &[4]));
    sample::topic(&mut root, "t", 1, 1, 1);
    assert!(needs_restore(&root, &[4]));
    assert!(!needs_restore(&root, &[1]));
    assert!(!needs_restore(&root, &[1, 4]), "the reporting broker is no voter of that shard");
}
