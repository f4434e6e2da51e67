//! Which cluster decides on the configs, the group offsets and the ACLs of a topic.
//!
//! **They belong to the cluster whose clients write the topic**: to the source until the promotion, then to this one. The
//! exception is what a client has done here. An offset that it has committed, and an ACL that it has created or deleted,
//! stay as they are in every state. A mirror changes only what the source owns. `compare.rs` names all other differences.

use milepost_cluster::metadata::{MirrorState, MirrorTopic, RootState};
use milepost_types::TopicId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    Source,
    /// The source, except that it takes no rights away. Operators do that to keep clients from it, which need them here.
    Moving,
    Local,
}

impl Owner {
    pub fn of(copy: &MirrorTopic) -> Owner {
        match copy.state {
            MirrorState::Mirroring | MirrorState::Failed(_) => Owner::Source,
            MirrorState::Promoting(_) => Owner::Moving,
            MirrorState::Promoted | MirrorState::ReadOnly => Owner::Local,
        }
    }

    /// Of the ACLs of groups and transactional ids, which serve all topics of a mirror.
    pub fn of_all(topics: impl Iterator<Item = Owner>) -> Owner {
        topics.reduce(|a, b| if a == b { a } else { Owner::Moving }).unwrap_or(Owner::Source)
    }
}

/// Whether configs and offsets are copied now. Those of a failed topic are not, because the source has another log.
pub(super) fn follows_source(view: &RootState, topic: TopicId) -> bool {
    view.mirror_topic(topic).is_some_and(|copy| copy.is_copying())
}
