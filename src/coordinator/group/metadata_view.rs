use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use milepost_types::TopicId;

/// The topics and group configs in this broker's copy of the cluster metadata.
pub trait MetadataView {
    /// Changes whenever topics may have changed. Never 0.
    fn version(&self) -> u64;
    /// The id and partition count of a topic.
    fn topic(&self, name: &str) -> Option<(TopicId, i32)>;
    /// Calls `visit` with the name of each topic that [`MetadataView::topic`] finds.
    fn for_each_topic(&self, visit: &mut dyn FnMut(&str));
    /// A config of the group that is a duration, for example `consumer.session.timeout.ms`. `None` if it is not set.
    fn group_config_duration(&self, group: &str, config: &str) -> Option<Duration>;
}

/// A digest of topic names, ids and partition counts. The log contains it, so its algorithm must not change.
pub(super) fn topics_digest(topics: &BTreeMap<String, (TopicId, i32)>) -> u32 {
    let mut bytes = BytesMut::new();
    for (name, (id, partitions)) in topics {
        bytes.put_slice(name.as_bytes());
        bytes.put_u8(0);
        bytes.put_slice(id.as_bytes());
        bytes.put_i32(*partitions);
    }
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &bytes) as u32
}
