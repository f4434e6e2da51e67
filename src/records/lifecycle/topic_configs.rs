//! The configs of all topics that one background task needs.

use std::collections::HashMap;
use std::sync::Arc;

use milepost_cluster::dynamic_config::{ConfigResolver, StaticBrokerConfigs};
use milepost_cluster::metadata::{Cluster, ConfigResourceId, RootState, Topic};
use milepost_shard::Writer;
use milepost_types::TopicId;

type ByTopic<T> = Arc<HashMap<TopicId, T>>;

/// Resolves configs again when they have changed in the cluster metadata.
pub(super) struct TopicConfigs<T> {
    cluster: Cluster,
    static_configs: StaticBrokerConfigs,
    /// Returns `None` for topics that the task ignores.
    resolve: fn(&Topic, ConfigResolver<'_>) -> Option<T>,
    /// The task ignores topics with these writers.
    ignored: &'static [Writer],
    view: Arc<RootState>,
    resolved: ByTopic<T>,
}

impl<T: Clone> TopicConfigs<T> {
    pub fn new(
        cluster: Cluster,
        static_configs: StaticBrokerConfigs,
        resolve: fn(&Topic, ConfigResolver<'_>) -> Option<T>,
    ) -> TopicConfigs<T> {
        TopicConfigs { cluster, static_configs, resolve, ignored: &[], view: Arc::default(), resolved: Arc::default() }
    }

    pub fn without(self, ignored: &'static [Writer]) -> TopicConfigs<T> {
        TopicConfigs { ignored, ..self }
    }

    pub fn get(&mut self) -> ByTopic<T> {
        let view = self.cluster.view();
        let broker = self.cluster.broker_id();
        let is_default_changed = [ConfigResourceId::AllBrokers, ConfigResourceId::Broker(broker)]
            .iter()
            .any(|resource| view.configs(resource) != self.view.configs(resource));
        if is_default_changed {
            (self.view, self.resolved) = Default::default();
        }
        let resolver = self.static_configs.resolver(&view, broker);
        let writer_changes =
            view.changed_mirror_topics(&self.view).into_iter().map(|id| (view.topic(id), view.topic(id)));
        for (old, new) in view.changed_topics(&self.view).chain(writer_changes) {
            let new = new.filter(|topic| !self.ignored.contains(&writer_of(&view, topic)));
            let resolved = Arc::make_mut(&mut self.resolved);
            match new.and_then(|topic| Some((topic.id, (self.resolve)(topic, resolver)?))) {
                Some((id, config)) => drop(resolved.insert(id, config)),
                None => drop(old.and_then(|topic| resolved.remove(&topic.id))),
            }
        }
        self.view = view;
        self.resolved.clone()
    }
}

/// A restored topic keeps all its records also while it is copied.
fn writer_of(view: &RootState, topic: &Topic) -> Writer {
    let is_restored = view.mirror_topic(topic.id).is_some_and(|copy| copy.restored_from.is_some());
    if is_restored { Writer::Nobody } else { view.writer(topic.id) }
}
