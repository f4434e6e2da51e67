//! The cluster features that this version supports (KIP-584). The finalized levels are stored in the cluster metadata.

use milepost_types::FormatLevel;

use crate::metadata::{ConfigResourceId, FORMAT_LEVELS, RootState};

/// The cluster features in ApiVersions responses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Features {
    pub levels: Vec<FeatureLevel>,
    /// Increases with every change. Clients keep the features with the highest epoch.
    pub epoch: i64,
    /// A client metrics subscription exists. Otherwise the telemetry APIs are not advertised, like in a Kafka cluster
    /// without a metrics reporter.
    pub telemetry: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeatureLevel {
    pub name: &'static str,
    pub min: i16,
    pub max: i16,
    /// The finalized level; 0 for a disabled feature.
    pub level: i16,
}

/// A feature and its supported levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    pub name: &'static str,
    pub min: i16,
    pub max: i16,
    /// The level of a cluster that has never updated the feature. It must not increase together with `max`, because a
    /// cluster with mixed versions must not use a feature that its oldest broker does not support.
    pub default_level: i16,
}

const fn feature(name: &'static str, min: i16, max: i16, default_level: i16) -> Feature {
    Feature { name, min, max, default_level }
}

/// Level 1: groups of the consumer protocol (KIP-848). It has only one level, so the protocol cannot be disabled.
pub const GROUP_VERSION: Feature = feature("group.version", 1, 1, 1);

/// Kafka 4.1's level (`4.1-IV1`), below the third format level. Tools derive the Kafka release from it. It has only
/// one level, because Milepost's own formats follow [`FORMAT_FEATURE`].
pub const METADATA_VERSION: Feature = feature("metadata.version", 27, 27, 27);

/// The [`FormatLevel`] of the cluster. It cannot be lowered.
pub const FORMAT_FEATURE: Feature =
    feature("milepost.format", FORMAT_LEVELS.min.0, FORMAT_LEVELS.max.0, FormatLevel::FIRST.0);

/// Level 1: share groups (KIP-932). At level 0, members cannot join. The delivery state is kept.
pub const SHARE_VERSION: Feature = feature("share.version", 0, 1, 1);

/// Level 2: producers expect a new epoch after each transaction, and do not add partitions to transactions themselves
/// (KIP-890). Brokers support both behaviours at every level. The level selects the one that clients use.
pub const TRANSACTION_VERSION: Feature = feature("transaction.version", 0, 2, 2);

/// The features of all format levels, sorted by name.
pub const FEATURES: [Feature; 5] =
    [GROUP_VERSION, METADATA_VERSION, FORMAT_FEATURE, SHARE_VERSION, TRANSACTION_VERSION];

/// Level 1: Streams groups (KIP-1071). They need the third format level.
pub const STREAMS_VERSION: Feature = feature("streams.version", 0, 0, 0);

/// What replaces the constants from the third format level on: Kafka's `4.4-IV1`, dead letters (KIP-1191), Streams groups.
const AT_THIRD_LEVEL: [Feature; 3] = [
    feature(METADATA_VERSION.name, 32, 32, 32),
    feature(SHARE_VERSION.name, 0, 2, 2),
    feature(STREAMS_VERSION.name, 0, 1, 1),
];

impl Feature {
    pub fn find(name: &str) -> Option<&'static Feature> {
        FEATURES.iter().find(|feature| feature.name == name)
    }

    /// The finalized level, limited to the supported range.
    pub fn level(&self, view: &RootState) -> i16 {
        let Feature { name, min, max, default_level } = self.in_cluster(view);
        view.feature_level(name).unwrap_or(default_level).clamp(min, max)
    }

    fn in_cluster(self, view: &RootState) -> Feature {
        let raised = AT_THIRD_LEVEL.into_iter().find(|raised| raised.name == self.name);
        raised.filter(|_| view.format_level() >= FormatLevel::THIRD).unwrap_or(self)
    }

    /// All features, with the levels that the cluster's format supports.
    pub fn supported(view: &RootState) -> impl Iterator<Item = Feature> {
        let all = FEATURES.into_iter().chain([STREAMS_VERSION]);
        all.map(|feature| feature.in_cluster(view)).filter(|feature| feature.max > 0)
    }
}

impl Features {
    /// The features of the cluster.
    pub fn of(view: &RootState) -> Features {
        let levels = Feature::supported(view).map(|feature| FeatureLevel {
            name: feature.name,
            min: feature.min,
            max: feature.max,
            level: feature.level(view),
        });
        let telemetry =
            view.configured_resources().any(|(resource, _)| matches!(resource, ConfigResourceId::ClientMetrics(_)));
        Features { levels: levels.collect(), epoch: view.features_epoch(), telemetry }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::metadata::RootEntry;

    #[test]
    fn features_are_sorted_and_their_default_levels_are_supported() {
        assert!(FEATURES.is_sorted_by_key(|feature| feature.name));
        assert!(FEATURES.iter().all(|feature| (feature.min..=feature.max).contains(&feature.default_level)));
    }

    #[test]
    fn the_finalized_level_is_limited_to_the_supported_range() {
        let feature = feature("some.version", 0, 2, 1);
        let mut view = RootState::default();
        assert_eq!(feature.level(&view), 1);
        for (stored, level) in [(0, 0), (2, 2), (7, 2)] {
            view.apply(RootEntry::UpdateFeatures { levels: BTreeMap::from([("some.version".to_owned(), stored)]) });
            assert_eq!(feature.level(&view), level);
        }
        assert_eq!(view.features_epoch(), 3);
    }
}
