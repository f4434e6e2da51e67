//! Golden value of the topics digest, which the log contains.

use std::collections::BTreeMap;

use milepost_test_support::golden;
use milepost_types::TopicId;

use crate::group::metadata_view::topics_digest;

#[test]
fn the_digest_of_topics_keeps_its_value() {
    let topic = |name: &str, id: u8, partitions: i32| (name.to_owned(), (TopicId::from_bytes([id; 16]), partitions));
    let topics = BTreeMap::from([topic("a", 1, 3), topic("ä", 2, 300)]);
    golden::check("group/topics_digest", &topics_digest(&topics).to_be_bytes());
}
