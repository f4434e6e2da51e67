//! A copy is **stale** if its source may have removed tombstones or markers that it lacks. That follows from the configs of the
//! topic, but new configs bring nothing back: a stale copy stays so until it has all that the source had when they changed.
//!
//! That time is stored in [`MirrorTopic::promoted_at`], which has no other use before a promotion. So it needs no format level.

use milepost_base::runtime::now_ms;
use milepost_cluster::metadata::{Configs, MirrorTopic, RootState, Topic};
use milepost_types::Timestamp;

use super::local_cluster::LocalCluster;
use super::progress::stale_after_ms;

pub(super) fn is_kept_stale(copy: &MirrorTopic) -> bool {
    copy.caught_up_at < copy.promoted_at
}

impl LocalCluster {
    /// From this time on the copy is stale, unless it catches up. `None` if the source does not clean its log.
    pub(super) fn stale_at(&self, view: &RootState, topic: &Topic, copy: &MirrorTopic) -> Option<Timestamp> {
        let after_ms = if is_kept_stale(copy) { 0 } else { stale_after_ms(topic, self.resolver(view))? };
        Some(copy.caught_up_at.saturating_add(after_ms))
    }

    /// Must succeed before a copy gets new configs.
    pub(super) async fn keep_stale(&self, view: &RootState, topic: &Topic, configs: &Configs) -> anyhow::Result<()> {
        let Some(copy) = view.mirror_topic(topic.id).filter(|copy| copy.is_copying()) else { return Ok(()) };
        let changed = Topic { configs: configs.clone(), ..topic.clone() };
        let [before, after] = [topic, &changed].map(|topic| stale_after_ms(topic, self.resolver(view)));
        let now = now_ms();
        if before == after || before.is_none_or(|ms| now <= copy.caught_up_at.saturating_add(ms)) {
            return Ok(());
        }
        self.update(vec![(topic.id, MirrorTopic { promoted_at: now, ..copy.with_state(copy.state.clone()) })]).await
    }
}
